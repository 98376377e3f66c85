"""Certificates and policies are read the same from all common file formats and encodings (G8)."""

from __future__ import annotations

import base64
import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import click
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    pkcs12,
)

from hsm_pool.cli.certificates import certificate_files
from hsm_pool.cli.certificates.certificate_policies import PolicyOptions, build_policy, read_policy
from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.errors import InvalidField
from hsm_pool.partition.pki import certificate_files as of_the_pool
from tests.support.running_pool import mhsm

PASSWORD = "pass word "
KEY = ec.generate_private_key(ec.SECP256R1())
_NAME = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "www.example.com")])
CERTIFICATE = (
    x509.CertificateBuilder()
    .subject_name(_NAME)
    .issuer_name(_NAME)
    .public_key(KEY.public_key())
    .serial_number(1)
    .not_valid_before(datetime(2020, 1, 1, tzinfo=UTC))
    .not_valid_after(datetime.now(UTC) + timedelta(days=2))
    .sign(KEY, hashes.SHA256())
)
OWN = CERTIFICATE.public_bytes(Encoding.DER)
PEM = CERTIFICATE.public_bytes(Encoding.PEM)
PKCS8 = KEY.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
PROTECTION = BestAvailableEncryption(PASSWORD.encode())
PFX = pkcs12.serialize_key_and_certificates(None, KEY, CERTIFICATE, None, PROTECTION)


def _key(encoding: Encoding, protected: bool = True) -> bytes:
    return KEY.private_bytes(encoding, PrivateFormat.PKCS8, PROTECTION if protected else NoEncryption())


BROUGHT: dict[str, list[bytes]] = {
    "a PFX": [PFX],
    "a PFX in base64": [base64.encodebytes(PFX)],
    "certificate and key in one PEM": [PEM + _key(Encoding.PEM)],
    "in UTF-16 with the ends of lines of Windows": [
        (PEM + _key(Encoding.PEM)).decode().replace("\n", "\r\n").encode("utf-16")
    ],
    "two PEM files, the key first": [_key(Encoding.PEM), PEM],
    "two DER files": [OWN, _key(Encoding.DER)],
    "a plain key": [PEM, _key(Encoding.PEM, protected=False)],
}


@pytest.mark.parametrize("contents", BROUGHT.values(), ids=BROUGHT)
def test_every_import_format_yields_the_certificate_and_its_key(
    contents: list[bytes], tmp_path: Path
) -> None:
    """The password is read exactly from its file, including trailing spaces."""
    files = []
    for number, content in enumerate(contents):
        files.append(tmp_path / str(number))
        files[-1].write_bytes(content)
    password_file = tmp_path / "password"
    password_file.write_bytes(f"{PASSWORD}\r\n".encode())
    data, password = certificate_files.read_for_import(files, password_file)
    value = base64.b64encode(data).decode()
    found = of_the_pool.parse_import(value, password, keep_order=False, now_ms=0)
    assert (found.leaf, found.key.material.reveal()) == (OWN, PKCS8)


@pytest.mark.parametrize(("file_format", "password"), [("pem", ""), ("pfx", ""), ("pfx", PASSWORD)])
def test_an_exported_certificate_can_be_imported_again(file_format: str, password: str) -> None:
    data = certificate_files.encode(OWN, [OWN], PKCS8, file_format, password)
    value = base64.b64encode(data).decode()
    found = of_the_pool.parse_import(value, password, keep_order=False, now_ms=0)
    assert (found.leaf, found.key.material.reveal()) == (OWN, PKCS8)
    if password:
        with pytest.raises(InvalidField, match="password"):
            of_the_pool.parse_import(value, "", keep_order=False, now_ms=0)


SPELLED: list[Any] = [
    {
        "issuer": {"name": "Self"},
        "key_props": {"kty": "RSA", "key_size": 3072},
        "x509_props": {"subject": "CN=a", "sans": {"dns_names": ["a"]}, "validity_months": 6},
        "lifetime_actions": [{"trigger": {"days_before_expiry": 9}, "action": {"action_type": "AutoRenew"}}],
    },
    {
        "issuerParameters": {"name": "Self"},
        "keyProperties": {"keyType": "RSA", "keySize": 3072},
        "x509CertificateProperties": {
            "subject": "CN=a",
            "subjectAlternativeNames": {"dnsNames": ["a"]},
            "validityInMonths": 6,
        },
        "lifetimeActions": [{"trigger": {"daysBeforeExpiry": 9}, "action": {"actionType": "AutoRenew"}}],
    },
]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("spelled", SPELLED, ids=["REST", "az"])
def test_a_policy_file_may_use_the_field_names_of_az(spelled: Any, encoding: str, tmp_path: Path) -> None:
    file = tmp_path / "policy.json"
    file.write_bytes(json.dumps(spelled, indent=2).replace("\n", "\r\n").encode(encoding))
    assert read_policy(file) == SPELLED[0]
    file.write_text('{"policy": {}}')
    with pytest.raises(Failure, match="is not a policy"):
        read_policy(file)


def test_command_options_build_a_policy(tmp_path: Path) -> None:
    """Options override the file, and a new certificate gets a default subject and issuer."""
    assert build_policy(PolicyOptions(), new=True) is None
    names = PolicyOptions(dns_names=("www.example.com", "192.0.2.1"))
    sans = {"dns_names": ["www.example.com"], "ipAddresses": ["192.0.2.1"]}
    assert build_policy(names, new=False) == {"x509_props": {"sans": sans}}
    assert build_policy(names, new=True) == {
        "issuer": {"name": "Self"},
        "x509_props": {"subject": "CN=www.example.com", "sans": sans},
    }
    file = tmp_path / "policy.json"
    file.write_text(json.dumps(SPELLED[0]))
    changed = build_policy(replace(names, policy_file=file, key_type="P-384"), new=True)
    assert changed
    assert changed["key_props"] == {"kty": "EC", "crv": "P-384"}
    assert changed["x509_props"] == {"subject": "CN=a", "sans": sans, "validity_months": 6}
    with pytest.raises(click.UsageError, match="--dns-name or --subject"):
        build_policy(PolicyOptions(valid_months=3), new=True)


def test_import_does_not_prompt_for_a_password_without_a_terminal(tmp_path: Path) -> None:
    """The command fails before it calls the pool; no pool runs in this test."""
    file = tmp_path / "own.pfx"
    file.write_bytes(PFX)
    to = ("certificate", "import", "own", "--vault", "kv1", "--data-dir", str(tmp_path))
    result = mhsm(*to, "--file", str(file), check=False)
    assert (result.returncode, "--password-file FILE" in result.stderr) == (2, True)
