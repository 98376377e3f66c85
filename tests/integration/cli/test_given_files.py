"""Commands accept files as written by other tools, Windows and editors. No pool is needed."""

from __future__ import annotations

import codecs
import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives import serialization

from hsm_pool.cli.keys.release_policy_options import ReleaseOptions, read_release_policy
from hsm_pool.cli.main import mhsm
from hsm_pool.client import jwk, key_material
from hsm_pool.common.keys.key_kinds import KeyOperation
from security_domain import key_files
from tests.integration.cli import user_files


def thumbprint(directory: Path, first: str) -> str:
    """Return the thumbprint that `plan` reports for the first officer."""
    files = [first, "officer-2.pem", "officer-3.pem"]
    options = [part for file in files for part in ("--officer", str(directory / file))]
    result = CliRunner().invoke(mhsm, ["security-domain", "plan", "--required", "2", "--json", *options])
    assert result.exit_code == 0, result.output
    return str(json.loads(result.stdout)["officers"][0]["thumbprint"])


@pytest.mark.slow
def test_an_officer_has_the_same_thumbprint_in_every_file_format(tmp_path: Path) -> None:
    """G4: the thumbprint does not depend on the certificate's file format."""
    user_files.write_officers(tmp_path)
    for file in ("officer-1-root-first.pem", "officer-1-der.cer"):
        assert thumbprint(tmp_path, file) == thumbprint(tmp_path, "officer-1.pem")


def test_key_files_in_every_format_import_the_expected_key(tmp_path: Path) -> None:
    user_files.write_keys(tmp_path)

    def imported(name: str) -> dict[str, bytes]:
        return key_material.material_of((tmp_path / name).read_bytes()).material

    expected = imported("ec.pem")
    for file in ("ec-from-p12.pem", "ec-blank-line.pem"):
        assert imported(file) == expected
    for file in ("ec-padded.jwk", "ec-set.jwks", "ec-secp256r1.jwk"):
        key = key_files.private_key(imported(file)["pkcs8_der"])
        assert key.public_key() == key_files.private_key(expected["pkcs8_der"]).public_key()
    openssh = serialization.load_ssh_private_key((tmp_path / "ec-openssh.key").read_bytes(), None)
    key = key_files.private_key(imported("ec-openssh.key")["pkcs8_der"])
    assert key.public_key() == openssh.public_key()
    wrapping = (tmp_path / "oct-key-ops.jwk").read_bytes()
    assert jwk.operations(wrapping) == [KeyOperation.WRAP_KEY, KeyOperation.UNWRAP_KEY]


def test_key_text_with_an_ambiguous_encoding_is_rejected(tmp_path: Path) -> None:
    """The output of `openssl rand -hex 16` is valid both as raw bytes and as hex."""
    text = tmp_path / "text"
    text.write_text(bytes(range(16)).hex())
    options = ["key", "import", "k", "--file", str(text), "--data-dir", "nowhere"]
    refused = CliRunner().invoke(mhsm, options)
    assert refused.exit_code == 1
    assert "raw (256 bits) or hex (128 bits)" in refused.output


def test_a_release_policy_saved_by_notepad_is_accepted(tmp_path: Path) -> None:
    condition = {"authority": "https://authority.example", "allOf": [{"claim": "tee", "equals": "good"}]}
    document = json.dumps({"version": "1.0.0", "anyOf": [condition]}, indent=2).replace("\n", "\r\n")
    for data in (codecs.BOM_UTF8 + document.encode(), codecs.BOM_UTF16_LE + document.encode("utf-16-le")):
        (tmp_path / "policy.json").write_bytes(data)
        found = read_release_policy(ReleaseOptions(tmp_path / "policy.json", immutable=False))
        assert found
        assert json.loads(found.data) == json.loads(document)
