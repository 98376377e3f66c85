"""A running pool accepts typical user input, and files as written by other tools, Windows and editors.

The files are not part of the project; without them the tests are reported as skipped. The same behavior is
also tested with generated files in unit/security_domain/test_saved_files.py and its neighbours.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from mhsm.keys.v1 import keys_pb2
from security_domain import key_files
from security_domain.officers import save_private_key
from tests.conftest import SHARED
from tests.support.running_pool import RunningPool, TestOfficer, mhsm

pytestmark = [pytest.mark.pool, pytest.mark.in_process, pytest.mark.slow]


@pytest.fixture
def inputs() -> Path:
    """The directory of input files."""
    path = SHARED / "inputs"
    if not path.is_dir():
        pytest.skip("the shared inputs are not on this machine")
    return path


def imported(pool: RunningPool, name: str, file: Path, *options: str) -> keys_pb2.Key:
    """Import a key with the CLI, and return the stored key."""
    mhsm("key", "import", name, "--file", str(file), *options, "--data-dir", str(pool.directory))
    with pool.client() as client:
        return client.get_key(f"keys/{name}")


def test_key_files_in_every_format_import_the_expected_key(pool: RunningPool, inputs: Path) -> None:
    """Hex text is not read as raw bytes, a JWK's key_ops apply, and text around a key is ignored."""
    at = ("--data-dir", str(pool.directory))
    text = inputs / "aes128-hex.txt"
    refused = mhsm("key", "import", "text", "--file", str(text), *at, check=False)
    assert (refused.returncode, "raw (256 bits) or hex (128 bits)" in refused.stderr) == (1, True)
    assert imported(pool, "text", text, "--encoding", "hex").size_bits == 128
    wraps = [keys_pb2.KEY_OPERATION_WRAP_KEY, keys_pb2.KEY_OPERATION_UNWRAP_KEY]
    assert list(imported(pool, "wraps", inputs / "oct-key-ops.jwk").key_operations) == wraps
    public = key_files.private_key((inputs / "ec.pem").read_bytes()).public_key()
    expected = public.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    same = (
        *("ec.pem", "ec-from-p12.pem", "ec-blank-line.pem"),
        *("ec-padded.jwk", "ec-set.jwks", "ec-secp256r1.jwk"),
    )
    for number, file in enumerate(same):
        assert imported(pool, f"same-{number}", inputs / file).public_key_der == expected, file
    assert imported(pool, "openssh", inputs / "ec-openssh.key").key_type == keys_pb2.KEY_TYPE_EC


def test_key_names_are_case_insensitive(pool: RunningPool) -> None:
    at = ("--data-dir", str(pool.directory))
    mhsm("key", "create", "Written", "--type", "EC", *at)
    assert "keys/Written/" in mhsm("key", "show", "written", "--json", *at).stdout
    second = mhsm("key", "create", "WRITTEN", "--type", "EC", "--new-only", *at, check=False)
    assert (second.returncode, "exists" in second.stderr) == (1, True)


def test_release_policies_may_have_a_trailing_slash_or_a_bom(pool: RunningPool, inputs: Path) -> None:
    """One authority ends in a slash, as in Microsoft's own policy; the other file starts with a BOM."""
    command = [sys.executable, "-m", "hsm_pool.cli"]
    wrapper = pool.directory.parent / "mhsm"
    wrapper.write_text(f'#!/bin/sh\nexec {" ".join(command)} "$@"\n')
    wrapper.chmod(0o755)
    released = subprocess.run(
        [inputs / "authority-slash.sh", wrapper, pool.directory], capture_output=True, text=True, check=False
    )
    assert released.returncode == 0, released.stderr
    policy = ("--exportable", "--release-policy", str(inputs / "policy-bom.json"))
    mhsm("key", "create", "marked", "--type", "EC", *policy, "--data-dir", str(pool.directory))


def test_invalid_external_store_credentials_are_rejected_at_once(inputs: Path, tmp_path: Path) -> None:
    """The endpoints are one string, as in ETCDCTL_ENDPOINTS, and the key does not match the certificate."""
    new = tmp_path / "new"
    refused = mhsm(
        "up", "--external-store", str(inputs / "store-endpoints.json"), "--data-dir", str(new), check=False
    )
    assert refused.returncode
    assert "key_file" in refused.stderr
    assert not new.exists()


@pytest.fixture
def attempt(pool: RunningPool, tmp_path: Path) -> Iterator[Path]:
    """A verification ceremony, which accepts shares and changes nothing."""
    at = ("--data-dir", str(pool.directory))
    file = tmp_path / "attempt.json"
    mhsm("security-domain", "verify", "--output", str(file), *at)
    yield file
    pool.clear()


@pytest.mark.parametrize("saved", ["newline", "marked", "pretty", "utf-16"])
def test_a_share_is_accepted_from_a_reencoded_security_domain_file(
    pool: RunningPool, officers: list[TestOfficer], attempt: Path, tmp_path: Path, saved: str
) -> None:
    """G4: the file's encoding and whitespace must not block officers during a ceremony."""
    text = pool.file.decode()
    contents = {
        "newline": text.encode() + b"\r\n",
        "marked": b"\xef\xbb\xbf" + text.encode(),
        "pretty": json.dumps(json.loads(text), indent=2).replace("\n", "\r\n").encode(),
        "utf-16": text.encode("utf-16"),
    }[saved]
    (tmp_path / "security-domain.json").write_bytes(contents)
    (tmp_path / "officer.key").write_bytes(save_private_key(officers[0].key))
    files = ("--security-domain", str(tmp_path / "security-domain.json"))
    files += ("--officer-key", str(tmp_path / "officer.key"), "--attempt", str(attempt))
    at = ("--data-dir", str(pool.directory))
    assert "1 of 2" in mhsm("security-domain", "submit-share", "--yes", *files, *at).stdout
