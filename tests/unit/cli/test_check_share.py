"""check-share accepts exactly the keys that open an intact share, and reveals nothing (G4)."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from security_domain.azure import tokens
from security_domain.encoding import encode
from security_domain.fingerprints import words
from security_domain.officers import parse_officer
from tests.unit.cli.officer_workspace import check, damaged_shares, first_share, with_first_share

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("workspace")]


@pytest.mark.parametrize(
    ("file", "options", "form", "unverified"),
    [
        ("domain-1", (), "native", []),
        ("azure-1", (), "azure", ["certificate"]),
        ("azure-1", ("--officer-certificate", "2.crt"), "azure", []),
    ],
)
def test_a_valid_share_is_reported_with_public_values_only(officers, file, options, form, unverified):
    before = set(Path().rglob("*"))
    assert json.loads(check(file, "2.key", "--json", *options).output) == {
        "valid": True,
        "format": form,
        "officer": parse_officer(officers[1].certificate_der).thumbprint,
        "required": 2,
        "total": 3,
        "not_verified": ["current_file", "quorum", *unverified],
        "security_domain_words": words(Path(file).read_bytes()),
    }
    assert check(file, "2.key", *options).output.count("\nnot verified: ") == 2 + len(unverified)
    assert set(Path().rglob("*")) == before


@pytest.mark.parametrize("file", ["domain-1", "azure-1"])
def test_other_officers_files_wrong_keys_and_damaged_shares_fail(file):
    for arguments, message in [
        ("4.key", "has no share"),
        ("4.key --officer-certificate 4.crt", "has no share"),
        ("2.key --officer-certificate 1.crt", "is not the certificate of 2.key"),
    ]:
        ended = check(file, *arguments.split())
        assert (ended.exit_code, ended.stdout, message in ended.stderr) == (4, "", True), ended.output
    for share in damaged_shares(file):
        assert check(with_first_share(file, share), "1.key").exit_code == 4
    assert check("changed", "2.key").exit_code == 0


def test_a_native_share_from_another_file_or_with_a_damaged_header_fails():
    body = first_share("domain-1").partition(".")[2]
    headers = [b"", b"[]", b"1", b'["alg","enc"]', b'{"alg":[],"enc":[]}', b'{"alg":"dir","enc":"A256GCM"}']
    for share in [first_share("domain-2"), "", *(f"{encode(header)}.{body}" for header in headers)]:
        ended = check(with_first_share("domain-1", share), "1.key")
        assert ended.exit_code == 4, (share[:40], ended.exception)


def test_a_share_without_a_hash_is_reported_as_unverified(officers):
    key = officers[0].key
    share = tokens.wrap(key.public_key(), tokens.unwrap(key, first_share("azure-1")), "any key id")
    ended = check(with_first_share("azure-1", share), "1.key", "--json")
    assert "commitment" in json.loads(ended.output)["not_verified"]
