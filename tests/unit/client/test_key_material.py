"""Key material files: either exactly the key in the file is imported, or nothing is."""

from __future__ import annotations

import base64
import codecs
import json
from collections.abc import Callable
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from joserfc.jwk import ECKey

from hsm_pool.client import jwk, key_material
from hsm_pool.common.keys.key_kinds import KeyOperation
from hsm_pool.errors import InvalidField
from security_domain.errors import UnreadableFile

PEM, PKCS8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
PLAIN = serialization.NoEncryption()
KEY = bytes(range(200, 232))
HEX, BASE64 = KEY.hex().encode(), base64.b64encode(KEY)


@pytest.mark.parametrize(
    ("file", "data"),
    [
        (KEY, KEY),
        (KEY[:16], KEY[:16]),
        (b"sixteen letters!", b"sixteen letters!"),
        (HEX, KEY),
        (HEX.upper() + b"\r\n", KEY),
        (b"0x" + HEX, KEY),
        (KEY.hex(":").encode(), KEY),
        (HEX[:32] + b"\n", KEY[:16]),
        (HEX[:48], KEY[:24]),
        (BASE64, KEY),
        (BASE64.rstrip(b"=") + b"\n", KEY),
        (codecs.BOM_UTF16_LE + HEX[:32].decode().encode("utf-16-le"), KEY[:16]),
    ],
)
def test_symmetric_key_files_decode_to_the_stored_bytes(file: bytes, data: bytes) -> None:
    assert key_material.material_of(file).material == {"key_bytes": data}


def test_an_ambiguous_encoding_is_not_guessed() -> None:
    """32 characters are a raw 256-bit key or a hex 128-bit key; the caller must say which."""
    for text, ways in (
        (HEX[:32], "raw .256 bits. or hex .128 bits."),
        (base64.b64encode(KEY[:16]), "base64 .128"),
    ):
        with pytest.raises(UnreadableFile, match=ways) as refused:
            key_material.material_of(text)
        assert "--encoding" in refused.value.remedy
    assert key_material.material_of(HEX[:32], "hex").material == {"key_bytes": KEY[:16]}
    assert key_material.material_of(HEX[:32], "raw").material == {"key_bytes": HEX[:32]}
    with pytest.raises(UnreadableFile):
        key_material.material_of(KEY, "hex")


@pytest.mark.parametrize(
    "spell",
    [
        lambda pem, _: pem,
        lambda pem, _: b"\n" + pem,
        lambda pem, _: (
            b"Bag Attributes\n    friendlyName: M\xfcller\nKey Attributes: <No Attributes>\n" + pem
        ),
        lambda _, key: key.private_bytes(PEM, serialization.PrivateFormat.OpenSSH, PLAIN),
    ],
    ids=["PKCS#8", "a blank line before it", "openssl pkcs12 -nodes", "OpenSSH"],
)
def test_private_key_files_decode_to_the_stored_key(
    spell: Callable[[bytes, ec.EllipticCurvePrivateKey], bytes],
) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    found = key_material.material_of(spell(key.private_bytes(PEM, PKCS8, PLAIN), key))
    assert numbers(found.material) == key.private_numbers()


def numbers(material: dict[str, bytes]) -> ec.EllipticCurvePrivateNumbers:
    loaded = serialization.load_der_private_key(material["pkcs8_der"], None)
    assert isinstance(loaded, ec.EllipticCurvePrivateKey)
    return loaded.private_numbers()


def test_jwk_variants_of_other_libraries_give_the_same_key() -> None:
    generated = ECKey.generate_key("P-256")
    assert generated.private_key
    fields: dict[str, Any] = generated.as_dict(private=True)
    padded = {name: f"{fields[name]}=".replace("-", "+").replace("_", "/") for name in ("x", "y", "d")}
    for spelled in (
        {**fields, **padded},
        {"keys": [fields]},
        *({**fields, "crv": name} for name in ("secp256r1", "prime256v1", "p-256", "P256")),
        {**fields, "kty": "ec-hsm"},
    ):
        for file in (json.dumps(spelled, indent=2).encode(), codecs.BOM_UTF8 + json.dumps(spelled).encode()):
            found = key_material.material_of(file)
            assert found.is_jwk
            assert numbers(found.material) == generated.private_key.private_numbers()


def test_jwk_key_ops_map_to_key_operations() -> None:
    fields = {"kty": "oct", "k": "AAAA"}
    assert jwk.operations(fields) == []
    named = {**fields, "key_ops": ["wrapKey", "unwrapkey"]}
    assert jwk.operations(json.dumps(named).encode()) == [KeyOperation.WRAP_KEY, KeyOperation.UNWRAP_KEY]
    for wrong in ([], ["deriveKey"], "sign", [1], None):
        with pytest.raises(InvalidField, match="key_ops"):
            jwk.operations({**fields, "key_ops": wrong})


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"kty": "OKP"}, "kty must be"),
        ({"crv": "P-999"}, "crv must be"),
        ({"x": "a b"}, "x must be a base64url string"),
        ({"x": "AA"}, "do not form a valid key"),
        ({"d": None}, "d must be a base64url string"),
    ],
)
def test_a_rejected_jwk_error_states_the_cause(changes: dict[str, Any], cause: str) -> None:
    fields = {**ECKey.generate_key("P-256").as_dict(private=True), **changes}
    with pytest.raises(InvalidField, match=cause):
        jwk.material(fields)
    with pytest.raises(InvalidField, match="exactly one key, got 2 keys"):
        jwk.material({"keys": [fields, fields]})
