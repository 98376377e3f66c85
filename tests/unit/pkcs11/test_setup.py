"""The files that mhsm pkcs11 setup writes for programs."""

from __future__ import annotations

from pathlib import Path

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.tools import pkcs11_commands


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
