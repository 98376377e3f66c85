"""Certificate import accepts every common format, and every error names its cause."""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Callable
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    pkcs7,
)
from hypothesis import given, settings
from hypothesis import strategies as st

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.certificates import certificate_policy as policies
from hsm_pool.partition.core.certificates.certificate_policy import PEM, PKCS12, parse_document
from hsm_pool.partition.pki import certificate_files, certificate_reading, certificates, pfx
from hsm_pool.partition.pki.certificate_files import Imported, as_pem, as_pfx, derived_policy, parse_merge
from tests.unit.partition.pki.sample_keys import NOW_MS, YEAR_MS, key, pkcs8, public_der

POLICY = parse_document({"x509_props": {"subject": "CN=leaf", "sans": {"dns_names": ["leaf.example"]}}})
ROOT = certificates.create_ca("CN=root", key("EC", 1), NOW_MS)
MIDDLE = certificates.issue(
    parse_document({"x509_props": {"subject": "CN=middle", "basic_constraints": {"ca": True}}}),
    key("EC", 2).public_key(),
    ROOT,
    key("EC", 1),
    NOW_MS,
)
CHAIN = {
    kind: (certificates.issue(POLICY, key(kind).public_key(), MIDDLE, key("EC", 2), NOW_MS), MIDDLE, ROOT)
    for kind in ("RSA", "EC")
}
LEAF = CHAIN["EC"][0]


def imported(value: str, password: str = "", *, keep_order: bool = False, now_ms: int = NOW_MS) -> Imported:
    return certificate_files.parse_import(value, password, keep_order=keep_order, now_ms=now_ms)


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def private_pem(kind: str, form: PrivateFormat, password: bytes = b"") -> str:
    encryption = BestAvailableEncryption(password) if password else NoEncryption()
    return key(kind).private_bytes(Encoding.PEM, form, encryption).decode()


def certificates_pem(*chain: bytes) -> str:
    return as_pem(None, chain).reveal().decode()


PLAIN = as_pem(key(), CHAIN["EC"]).reveal().decode()
CONTAINER = b64(as_pfx(key(), CHAIN["EC"]).reveal())
WRAPPED = "\r\n".join(CONTAINER[at : at + 64] for at in range(0, len(CONTAINER), 64))


@pytest.mark.parametrize(
    "change",
    [
        str,
        lambda text: text.replace("\n", "\r\n"),
        lambda text: "\ufeff" + text,
        lambda text: "Bag Attributes\n    friendlyName: Grüße\nsubject=CN = leaf\n" + text,
        lambda text: "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n" + text,
        lambda text: b64(text.encode()),
        lambda text: b64(text.encode("utf-16")),
        lambda text: b64(text.encode("utf-8-sig")) + "\n",
    ],
)
def test_pem_is_accepted_in_any_text_encoding(change: Callable[[str], str]) -> None:
    found = imported(change(PLAIN))
    assert found.key.material.reveal() == pkcs8(key())
    assert (found.chain, found.leaf, found.content_type) == (CHAIN["EC"], LEAF, PEM)


@pytest.mark.exhaustive
@pytest.mark.parametrize("form", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL])
@pytest.mark.parametrize("kind", ["RSA", "EC"])
def test_private_keys_of_every_label_are_accepted(kind: str, form: PrivateFormat) -> None:
    found = imported(private_pem(kind, form) + certificates_pem(*CHAIN[kind]))
    assert found.key.material.reveal() == pkcs8(key(kind))
    assert found.key.public_key_der == public_der(key(kind))


@pytest.mark.parametrize(
    "change",
    [
        str,
        lambda text: "".join(text.split()).rstrip("="),
        lambda text: "".join(text.split()).replace("+", "-").replace("/", "_"),
        lambda text: f"\n {text} \n",
    ],
)
def test_pfx_is_accepted_in_any_base64_variant(change: Callable[[str], str]) -> None:
    found = imported(change(WRAPPED))
    assert (found.chain, found.leaf, found.content_type) == (CHAIN["EC"], LEAF, PKCS12)


@pytest.mark.exhaustive
@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0), (1, 2, 0), (2, 0, 1)])
def test_a_chain_goes_from_the_leaf_to_the_root_unless_its_order_is_kept(order: tuple[int, ...]) -> None:
    given_chain = tuple(CHAIN["EC"][position] for position in order)
    for value in (as_pem(key(), given_chain).reveal().decode(), b64(as_pfx(key(), given_chain).reveal())):
        assert imported(value).chain == CHAIN["EC"]
        kept = imported(value, keep_order=True)
        assert (kept.chain, kept.leaf) == (given_chain, LEAF)


ENCRYPTED = private_pem("EC", PrivateFormat.PKCS8, b"pw")
OLD_ENCRYPTED = private_pem("EC", PrivateFormat.TraditionalOpenSSL, b"pw")


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("", "empty"),
        ("?", "base64"),
        ("aGVsbG8", "PFX"),
        ("A" * 200_000, "bytes"),
        (as_pem(key("EC", 3), CHAIN["EC"]).reveal().decode(), "does not match the private key"),
        (ENCRYPTED + certificates_pem(LEAF), "encrypted"),
        (OLD_ENCRYPTED + certificates_pem(LEAF), "encrypted"),
        (certificates_pem(LEAF), "no private key"),
        (b64(LEAF), "no private key"),
        (b64(as_pfx(None, [LEAF]).reveal()), "no private key"),
        (as_pem(key(), []).reveal().decode(), "not a certificate"),
        (b64(as_pfx(key(), []).reveal()), "must contain a certificate"),
        (as_pem(key("EC", 3), []).reveal().decode() + PLAIN, "2 private keys"),
        (PLAIN.replace("-----END PRIVATE", "!-----END PRIVATE"), "damaged"),
    ],
)
def test_invalid_import_is_rejected_with_its_cause(value: str, cause: str) -> None:
    with pytest.raises(InvalidField, match=cause) as refused:
        imported(value)
    assert refused.value.metadata == {"field": "value"}


def test_an_expired_certificate_is_refused() -> None:
    with pytest.raises(InvalidField, match="expired"):
        imported(PLAIN, now_ms=NOW_MS + 2 * YEAR_MS)


def test_a_wrong_password_is_refused_and_not_quoted() -> None:
    for password, cause in (("hunter2", "password"), ("hunter2" * 30, "200 characters")):
        with pytest.raises(InvalidField, match=cause) as refused:
            imported(WRAPPED, password)
        assert refused.value.metadata == {"field": "pwd"}
        assert "hunter2" not in refused.value.message


@given(st.binary(max_size=300) | st.binary(max_size=60).map(lambda data: b"0\x82\1\0\2\1\3" + data))
def test_arbitrary_bytes_are_rejected(data: bytes) -> None:
    for read in (imported, lambda value: parse_merge([value], public_der(key()), keep_order=False)):
        for value in (b64(data), data.decode("latin-1"), f"-----BEGIN CERTIFICATE-----{b64(data)}"):
            with pytest.raises(InvalidField):
                read(value)


@pytest.mark.slow
@settings(max_examples=30)
@given(st.data())
def test_damaged_certificate_raises_only_invalid_field(data: Any) -> None:
    content = bytearray(LEAF)
    for _ in range(data.draw(st.integers(1, 3))):
        content[data.draw(st.integers(4, len(content) - 1))] = data.draw(st.integers(0, 255))
    with contextlib.suppress(InvalidField):
        derived_policy(imported(as_pem(key(), [bytes(content)]).reveal().decode()))
    with contextlib.suppress(InvalidField):
        derived_policy(imported(b64(pfx.serialize(SecretBytes(pkcs8(key())), [bytes(content)], 0).reveal())))


def bundle() -> bytes:
    chain = [x509.load_der_x509_certificate(one) for one in reversed(CHAIN["EC"])]
    return pkcs7.serialize_certificates(chain, Encoding.DER)


@pytest.mark.parametrize(
    "x5c",
    [
        [b64(one) for one in CHAIN["EC"]],
        [b64(one) for one in reversed(CHAIN["EC"])],
        [b64(b64(one).encode()) for one in CHAIN["EC"]],
        [certificates_pem(*CHAIN["EC"])],
        [b64(certificates_pem(one).encode()) for one in CHAIN["EC"]],
        [b64(bundle())],
    ],
)
def test_merge_accepts_many_certificate_formats(x5c: list[str]) -> None:
    assert parse_merge(x5c, public_der(key()), keep_order=False) == CHAIN["EC"]


def test_a_merge_keeps_the_order_on_request() -> None:
    given_chain = (ROOT, MIDDLE, LEAF)
    assert parse_merge([b64(one) for one in given_chain], public_der(key()), keep_order=True) == given_chain


@pytest.mark.parametrize("x5c", [[], [b64(ROOT)], [b64(CHAIN["RSA"][0]), b64(MIDDLE)]])
def test_a_merge_needs_the_certificate_of_the_pending_key(x5c: list[str]) -> None:
    with pytest.raises(InvalidField, match="The public key of the end-entity certificate in the specified"):
        parse_merge(x5c, public_der(key()), keep_order=False)


def test_import_derives_the_policy_from_the_certificate() -> None:
    policy = derived_policy(imported(PLAIN))
    assert policies.as_document(policy) == {
        "key_props": {"exportable": True, "kty": "EC", "key_size": 256, "reuse_key": False, "crv": "P-256"},
        "secret_props": {"contentType": "application/x-pem-file"},
        "x509_props": {
            "subject": "CN=leaf",
            "sans": {"dns_names": ["leaf.example"]},
            "ekus": ["1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2"],
            "key_usage": ["digitalSignature", "keyEncipherment"],
            "validity_months": 12,
            "basic_constraints": {"ca": False},
        },
        "lifetime_actions": [
            {"trigger": {"lifetime_percentage": 80}, "action": {"action_type": "EmailContacts"}}
        ],
        "issuer": {"name": "Unknown"},
    }
    assert policies.parse_document(policies.as_document(policy)) == policy


def test_given_policy_takes_precedence_except_for_key_type_and_size() -> None:
    given_policy = {
        "key_props": {"kty": "RSA-HSM", "key_size": 4096, "reuse_key": True},
        "secret_props": {"contentType": "application/x-pkcs12"},
        "issuer": {"name": "Self"},
    }
    policy = derived_policy(imported(PLAIN), given_policy)
    properties = policies.as_document(policy)
    assert properties["key_props"] == {
        "exportable": False,
        "kty": "EC-HSM",
        "key_size": 256,
        "reuse_key": True,
        "crv": "P-256",
    }
    assert (properties["secret_props"]["contentType"], properties["issuer"]) == (PKCS12, {"name": "Self"})
    assert properties["x509_props"]["subject"] == "CN=leaf"


def test_an_old_certificate_without_extensions_has_a_policy() -> None:
    """Matches Azure's response for an OpenSSL certificate that is valid for a hundred years."""
    subject = "O=Internet Widgits Pty Ltd, S=Some-State, C=AU"
    requested = parse_document(
        {"x509_props": {"subject": subject, "ekus": [], "key_usage": [], "basic_constraints": {"ca": True}}}
    )
    der = certificates.create_self_signed(requested, key("RSA"), NOW_MS)
    properties = certificate_reading.x509_props(der)
    assert properties == {
        "subject": subject,
        "ekus": [],
        "key_usage": [],
        "validity_months": 12,
        "basic_constraints": {"ca": True},
    }


def test_a_pfx_of_the_pool_becomes_pem() -> None:
    assert certificate_files.pfx_to_pem(as_pfx(key(), CHAIN["EC"])).reveal().decode() == PLAIN
