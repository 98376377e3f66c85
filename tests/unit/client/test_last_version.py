"""The file in which a pool records the version that last started it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from hsm_pool import __version__
from hsm_pool.cli.pool.status_command import version_lines
from hsm_pool.data_directory.pool_files import last_version, record_version, version_note


@pytest.mark.parametrize(
    ("content", "version"),
    [
        (b"7.2.3\n", "7.2.3"),
        (b"\xef\xbb\xbf7.2.3rc4\r\n", "7.2.3rc4"),
        *((damaged, None) for damaged in (b"", b"\0" * 6, b"\xff", b"7.2\x1b[2J", b"7\n8\n", b"7" * 101)),
    ],
)
def test_a_record_is_read_and_then_replaced(tmp_path: Path, content: bytes, version: str | None) -> None:
    (tmp_path / "last-version").write_bytes(content)
    assert last_version(tmp_path) == version
    record_version(tmp_path)
    assert (tmp_path / "last-version").read_text() == f"{__version__}\n"


@pytest.mark.parametrize("create", [os.mkdir, os.mkfifo])
def test_a_record_that_is_not_a_file_does_not_stop_the_pool(tmp_path: Path, create) -> None:
    create(tmp_path / "last-version")
    assert last_version(tmp_path) is None
    record_version(tmp_path)


def test_messages_name_this_version_only_if_it_differs_from_the_record(tmp_path: Path) -> None:
    assert (list(version_lines(tmp_path)), version_note(tmp_path)) == ([], "")
    record_version(tmp_path)
    assert (list(version_lines(tmp_path)), version_note(tmp_path)) == ([f"version: mhsm {__version__}"], "")
    (tmp_path / "last-version").write_text("99.1.0\n")
    assert list(version_lines(tmp_path)) == [f"version: mhsm 99.1.0 (this command is mhsm {__version__})"]
