"""PFX files: read as other programs write them, and written so that other programs read them."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest
from asn1crypto import algos, pkcs12
from asn1crypto import parser as asn1_parser
from cryptography.hazmat.decrepit.ciphers.algorithms import RC2
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.modes import CBC
from hypothesis import given, settings
from hypothesis import strategies as st

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.certificates.certificate_policy import parse_document
from hsm_pool.partition.pki import certificate_files, certificates, pfx
from security_domain import rc2
from security_domain.key_derivation import Budget
from security_domain.password_encryption import NO_PASSWORD, Mac
from tests.unit.partition.pki.sample_keys import NOW_MS, key, pkcs8, run

POLICY = parse_document({"x509_props": {"subject": "CN=leaf"}})
AUTHORITY = certificates.create_ca("CN=ca", key("EC", 1), NOW_MS)
LEAF = certificates.issue(POLICY, key().public_key(), AUTHORITY, key("EC", 1), NOW_MS)
CHAIN = (LEAF, AUTHORITY)


@pytest.fixture(scope="module")
def pem(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The key and its chain in a file."""
    path = tmp_path_factory.mktemp("pem") / "whole.pem"
    path.write_bytes(certificate_files.as_pem(key(), CHAIN).reveal())
    return path


def exported(pem: Path, password: str, *options: str) -> bytes:
    """Have OpenSSL write a PFX."""
    out = pem.with_suffix(".pfx")
    run("openssl", "pkcs12", "-export", "-in", pem, "-out", out, "-passout", f"pass:{password}", *options)
    return out.read_bytes()


@pytest.mark.exhaustive
@pytest.mark.parametrize("password", ["", "pw", "ü€😀"])
@pytest.mark.parametrize(
    "options",
    [
        "",
        "-legacy",
        "-legacy -certpbe PBE-SHA1-RC2-128 -keypbe PBE-SHA1-RC2-40",
        "-legacy -certpbe PBE-SHA1-RC4-128 -keypbe PBE-SHA1-RC4-40",
        "-certpbe PBE-SHA1-2DES -keypbe DES-EDE3-CBC",
        "-certpbe AES-128-CBC -keypbe AES-192-CBC -macalg sha512 -iter 10000",
        "-certpbe NONE -keypbe NONE",
        "-nomac",
    ],
)
def test_every_form_of_openssl_opens(pem: Path, password: str, options: str) -> None:
    data = exported(pem, password, *options.split())
    found = pfx.load(data, password)
    assert [one.reveal() for one in found.keys] == [pkcs8(key())]
    assert sorted(found.certificates) == sorted(CHAIN)
    if options != "-nomac":
        with pytest.raises(InvalidField) as refused:
            pfx.load(data, password + "x")
        assert refused.value.metadata["field"] == "pwd"


@pytest.mark.needs("java")
def test_java_key_store_opens(tmp_path: Path) -> None:
    store = tmp_path / "store.p12"
    run(
        *(
            "keytool",
            "-genkeypair",
            "-alias",
            "a",
            "-keyalg",
            "EC",
            "-dname",
            "CN=java",
            "-storetype",
            "PKCS12",
        ),
        *("-keystore", store, "-storepass", "secret"),
    )
    found = pfx.load(store.read_bytes(), "secret")
    assert (len(found.keys), len(found.certificates)) == (1, 1)


def test_written_pfx_opens_without_a_password(tmp_path: Path) -> None:
    path = tmp_path / "ours.pfx"
    path.write_bytes(certificate_files.as_pfx(key(), CHAIN).reveal())
    assert pfx.load(path.read_bytes(), "").certificates == list(CHAIN)
    text = run("openssl", "pkcs12", "-in", path, "-passin", "pass:", "-nodes")
    assert text.count("BEGIN CERTIFICATE") == 2
    assert text.count("BEGIN PRIVATE KEY") == 1


@pytest.mark.needs("java")
def test_java_finds_the_key_with_its_chain(tmp_path: Path) -> None:
    path = tmp_path / "ours.pfx"
    path.write_bytes(certificate_files.as_pfx(key(), CHAIN[::-1]).reveal())
    listed = run("keytool", "-list", "-v", "-keystore", path, "-storepass", "")
    assert "Entry type: PrivateKeyEntry" in listed
    assert "Certificate chain length: 2" in listed


@pytest.mark.needs("javascript")
def test_node_loads_the_written_pfx(tmp_path: Path) -> None:
    path = tmp_path / "ours.pfx"
    path.write_bytes(
        certificate_files.as_pfx(
            key("RSA"), [certificates.create_self_signed(POLICY, key("RSA"), NOW_MS)]
        ).reveal()
    )
    read = "require('fs').readFileSync(process.argv[1])"
    run("node", "-e", f"require('tls').createSecureContext({{pfx: {read}, passphrase: ''}})", path)


def test_written_pfx_uses_azures_format() -> None:
    """Go's standard package and old Java read no other format (design: the secret behind a certificate)."""
    data = certificate_files.as_pfx(key(), CHAIN).reveal()
    whole = pkcs12.Pfx.load(data)
    mac = whole["mac_data"]
    assert (mac["mac"]["digest_algorithm"]["algorithm"].native, mac["iterations"].native) == ("sha1", 2000)
    digest = Mac(mac, Budget()).compute(NO_PASSWORD, whole["auth_safe"]["content"].native)
    assert mac["mac"]["digest"].native == digest, "the empty password has no terminator"
    shrouded, encrypted = whole.authenticated_safe
    bag = pkcs12.SafeContents.load(shrouded["content"].native)[0]
    algorithms = [
        bag["bag_value"]["encryption_algorithm"],
        encrypted["content"]["encrypted_content_info"]["content_encryption_algorithm"],
    ]
    for algorithm in algorithms:
        assert algorithm["algorithm"].native == "pkcs12_sha1_tripledes_3key"
        assert algorithm["parameters"]["iterations"].native == 2000
    assert {one["type"].native for one in bag["bag_attributes"]} == {"friendly_name", "local_key_id"}
    assert data == certificate_files.as_pfx(key(), CHAIN).reveal(), (
        "a secret reads the same at every partition"
    )


def test_a_stored_pfx_with_a_terminated_empty_password_converts_to_pem(pem: Path) -> None:
    """Release 1.0.0 stored this encoding, which is also OpenSSL's."""
    stored = exported(pem, "", "-certpbe", "PBE-SHA1-3DES", "-keypbe", "PBE-SHA1-3DES", "-macalg", "sha1")
    assert certificate_files.pfx_to_pem(SecretBytes(stored)).reveal() == pem.read_bytes()


def test_pfx_without_a_key_holds_the_certificates() -> None:
    found = pfx.load(certificate_files.as_pfx(None, CHAIN).reveal(), "")
    assert (found.keys, found.certificates) == ([], list(CHAIN))


def in_ber(der: bytes) -> bytes:
    """Re-encode a PFX as Mozilla's tools do: indefinite lengths and chunked octet strings."""
    _, method, tag, header, content, _ = asn1_parser.parse(der)
    if method:
        inner, at = b"", 0
        while at < len(content):
            part = asn1_parser.parse(content[at:])
            length = len(part[3]) + len(part[4])
            inner += in_ber(content[at : at + length])
            at += length
        return header[:1] + b"\x80" + inner + b"\0\0"
    if tag == 4 and len(content) > 100:
        pieces = [content[at : at + 100] for at in range(0, len(content), 100)]
        return b"\x24\x80" + b"".join(b"\x04" + bytes([len(one)]) + one for one in pieces) + b"\0\0"
    return der


def test_pfx_with_indefinite_lengths_opens() -> None:
    data = in_ber(certificate_files.as_pfx(key(), CHAIN).reveal())
    assert pfx.load(data, "").certificates == list(CHAIN)


def test_pbmac1_is_supported(pem: Path) -> None:
    """PBMAC1 (RFC 9579), which OpenSSL writes in FIPS mode."""
    import hashlib
    import hmac

    whole = pkcs12.Pfx.load(exported(pem, ""))
    data = whole["auth_safe"]["content"].native
    derivation = {
        "salt": {"specified": b"salt"},
        "iteration_count": 9,
        "key_length": 32,
        "prf": {"algorithm": "sha256"},
    }
    parameters = {
        "key_derivation_func": {"algorithm": "pbkdf2", "parameters": derivation},
        "message_auth_scheme": {"algorithm": "sha256"},
    }
    algorithm = algos.Pkcs5MacAlgorithm({"algorithm": "pbmac1", "parameters": parameters})
    digest = hmac.digest(hashlib.pbkdf2_hmac("sha256", b"", b"salt", 9, 32), data, "sha256")
    mac = {"digest_algorithm": algos.DigestAlgorithm.load(algorithm.dump()), "digest": digest}
    whole["mac_data"] = {"mac": mac, "mac_salt": b"unused", "iterations": 1}
    assert pfx.load(whole.dump(force=True), "").certificates == list(CHAIN)


def with_rounds(place: str, rounds: int) -> bytes:
    """Return a PFX with the given iteration count in one place: its MAC, certificates or key."""
    whole = pkcs12.Pfx.load(certificate_files.as_pfx(key(), CHAIN).reveal())
    if place == "mac":
        whole["mac_data"]["iterations"] = rounds
        return whole.dump(force=True)
    safes = pkcs12.AuthenticatedSafe.load(whole["auth_safe"]["content"].native)
    if place == "certificates":
        encrypted = safes[1]["content"]["encrypted_content_info"]
        encrypted["content_encryption_algorithm"]["parameters"]["iterations"] = rounds
    else:
        bags = pkcs12.SafeContents.load(safes[0]["content"].native)
        bags[0]["bag_value"]["encryption_algorithm"]["parameters"]["iterations"] = rounds
        safes[0]["content"] = bags.dump(force=True)
    whole["auth_safe"]["content"] = safes.dump(force=True)
    del whole["mac_data"]
    return whole.dump(force=True)


@pytest.mark.exhaustive
@pytest.mark.parametrize("rounds", [2**31 - 1, 2**200, 0, -1])
@pytest.mark.parametrize("place", ["mac", "certificates", "key"])
def test_invalid_iteration_counts_are_rejected_before_derivation(place: str, rounds: int) -> None:
    """G8: 2^31 rounds would take half an hour."""
    with pytest.raises(InvalidField, match="iterations") as refused:
        pfx.load(with_rounds(place, rounds), "")
    assert refused.value.metadata["field"] == "value"


@given(st.binary(min_size=16, max_size=16), st.binary(max_size=64).map(lambda data: data[: len(data) & ~7]))
def test_rc2_matches_the_library(secret: bytes, data: bytes) -> None:
    encryptor = Cipher(RC2(secret), CBC(secret[:8])).encryptor()
    assert rc2.decrypt_cbc(secret, secret[:8], encryptor.update(data) + encryptor.finalize()) == data


@pytest.mark.slow
@settings(max_examples=30)
@given(st.data())
def test_a_damaged_pfx_is_refused_or_opens(data: Any) -> None:
    content = bytearray(certificate_files.as_pfx(key(), CHAIN).reveal())
    for _ in range(data.draw(st.integers(1, 3))):
        content[data.draw(st.integers(0, len(content) - 1))] = data.draw(st.integers(0, 255))
    try:
        pfx.load(bytes(content), "")
    except InvalidField as refused:
        assert refused.metadata["field"] in {"value", "pwd"}


def test_repr_does_not_show_private_keys() -> None:
    found = pfx.load(certificate_files.as_pfx(key(), CHAIN).reveal(), "")
    assert repr(found.keys) == f"[{SecretBytes(os.urandom(1))!r}]"
