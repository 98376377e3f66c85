"""The files that mhsm pkcs11 setup writes for programs."""

from __future__ import annotations

from pathlib import Path

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.tools import pkcs11_commands
from hsm_pool.common.secret import SecretBytes
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.pkcs11 import pins


@pytest.mark.parametrize("same", [True, False])
def test_two_shells_write_the_same_file_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, same: bool
) -> None:
    """The second accepts a file with identical content; different content is not overwritten."""
    file, write = tmp_path / "java.cfg", pkcs11_commands.write_new

    def write_second(path: Path, content: bytes, mode: int) -> None:
        write(path, content if same else b"another", mode)
        write(path, content, mode)

    monkeypatch.setattr(pkcs11_commands, "write_new", write_second)
    if same:
        pkcs11_commands._write_unless_identical(file, "name = x")
    else:
        with pytest.raises(Failure, match="not overwritten"):
            pkcs11_commands._write_unless_identical(file, "name = x")
    assert file.read_text() == ("name = x" if same else "another")


@pytest.mark.parametrize("tokens", ["development", "none"])
def test_the_exported_pin_logs_in_with_any_issuer(tmp_path: Path, tokens: str) -> None:
    home = tmp_path / "pool"
    provision(home, NewPool(attended=False, recoverable_days=7, etcd_binary="/bin/true", tokens=tokens))
    variables = pkcs11_commands._pin_variables(home)
    assert pins.client_of(home, SecretBytes(variables["PKCS11_PIN"].encode())) == "application"
    assert Path(variables["PKCS11_PIN_FILE"]).read_text() == variables["PKCS11_PIN"]
    assert pkcs11_commands._pin_variables(home) == variables


def test_without_the_default_client_no_pin_is_invented(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert not any(pkcs11_commands._pin_variables(tmp_path).values())
    assert "mhsm pkcs11 pin" in capsys.readouterr().err


def test_two_shells_get_the_same_new_pin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "clients").mkdir()
    write = pins.write_new_file

    def write_second(path: Path, content: bytes) -> None:
        write(path, b"first")
        write(path, content)

    monkeypatch.setattr(pins, "write_new_file", write_second)
    assert pins.ensure(tmp_path, "application").reveal() == b"first"
