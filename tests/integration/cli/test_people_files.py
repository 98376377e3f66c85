"""A running pool accepts typical user input, and files as written by other tools, Windows and editors."""

from __future__ import annotations

import codecs
import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from mhsm.keys.v1 import keys_pb2
from security_domain import key_files
from security_domain.officers import save_private_key
from tests.integration.cli import user_files
from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import TestOfficer, mhsm

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def pool(api_pool: InProcessPool) -> InProcessPool:
    return api_pool


@pytest.fixture
def inputs(tmp_path: Path) -> Path:
    """A directory of key files."""
    user_files.write_keys(tmp_path)
    return tmp_path


def imported(pool: InProcessPool, name: str, file: Path, *options: str) -> keys_pb2.Key:
    """Import a key with the CLI, and return the stored key."""
    mhsm("key", "import", name, "--file", str(file), *options, "--data-dir", str(pool.directory))
    with pool.client() as client:
        return client.get_key(f"keys/{name}")


def test_key_files_in_every_format_import_the_expected_key(pool: InProcessPool, inputs: Path) -> None:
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


def test_key_names_are_case_insensitive(pool: InProcessPool) -> None:
    at = ("--data-dir", str(pool.directory))
    mhsm("key", "create", "Written", "--type", "EC", *at)
    assert "keys/Written/" in mhsm("key", "show", "written", "--json", *at).stdout
    second = mhsm("key", "create", "WRITTEN", "--type", "EC", "--new-only", *at, check=False)
    assert (second.returncode, "exists" in second.stderr) == (1, True)


def test_release_policies_may_have_a_trailing_slash_or_a_bom(pool: InProcessPool, tmp_path: Path) -> None:
    """One authority ends in a slash, as in Microsoft's own policy; the other file starts with a BOM."""

    def key(*arguments: str) -> None:
        mhsm("key", *arguments, "--data-dir", str(pool.directory), cwd=tmp_path)

    key("new-release-policy", "--claim", "tee=good", "--output", "policy.json")
    policy = json.loads((tmp_path / "policy.json").read_text())
    (tmp_path / "bom.json").write_bytes(codecs.BOM_UTF8 + json.dumps(policy).encode() + b"\r\n")
    assert not policy["anyOf"][0]["authority"].endswith("/")
    policy["anyOf"][0]["authority"] += "/"
    (tmp_path / "slash.json").write_text(json.dumps(policy))
    public = rsa.generate_private_key(65537, 2048).public_key()
    (tmp_path / "public.pem").write_bytes(
        public.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    )
    key("create", "slash", "--type", "oct", "--size", "256", "--exportable", "--release-policy", "slash.json")
    key("attestation-token", "--public-key", "public.pem", "--claim", "tee=good", "--output", "token")
    key("release", "slash", "--attestation-token", "token", "--output", "released")
    key("create", "marked", "--type", "EC", "--exportable", "--release-policy", "bom.json")


def test_invalid_external_store_credentials_are_rejected_at_once(inputs: Path) -> None:
    """The endpoints are one string, as in ETCDCTL_ENDPOINTS, and the key does not match the certificate."""
    user_files.write_officers(inputs)
    new, file = inputs / "new", inputs / "store.json"
    with socket.socket() as first, socket.socket() as second, socket.socket() as third:
        members = (first, second, third)
        for member in members:
            member.bind(("127.0.0.1", 0))  # reserved, so that no other server can be reached by mistake
        store = {
            "endpoints": ",".join(f"https://127.0.0.1:{member.getsockname()[1]}" for member in members),
            "ca_file": str(inputs / "root.pem"),
            "certificate_file": "officer-1.pem",
            "key_file": "ec.pem",
        }
        file.write_text(json.dumps(store))
        refused = mhsm("up", "--external-store", str(file), "--data-dir", str(new), check=False)
    assert refused.returncode
    assert "key_file" in refused.stderr
    assert not new.exists()


@pytest.fixture
def attempt(pool: InProcessPool, tmp_path: Path) -> Iterator[Path]:
    """A verification ceremony, which accepts shares and changes nothing."""
    at = ("--data-dir", str(pool.directory))
    file = tmp_path / "attempt.json"
    mhsm("security-domain", "verify", "--output", str(file), *at)
    yield file
    pool.clear()


@pytest.mark.parametrize("saved", ["newline", "marked", "pretty", "utf-16"])
def test_a_share_is_accepted_from_a_reencoded_security_domain_file(
    pool: InProcessPool, officers: list[TestOfficer], attempt: Path, tmp_path: Path, saved: str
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
