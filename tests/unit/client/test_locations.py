"""Backup locations: a directory and an object store behave alike (G8)."""

from __future__ import annotations

import os
import stat
import uuid
from pathlib import Path
from typing import Any

import pytest
from fsspec.implementations.memory import MemoryFileSystem

from hsm_pool.client.locations import Location, open_location
from hsm_pool.errors import InvalidField, KeyExists


@pytest.fixture(params=["directory", "file url", "object store"])
def location(request: pytest.FixtureRequest, tmp_path: Path) -> Location:
    """An empty location; the object store is fsspec's own, in memory."""
    locations = {
        "directory": str(tmp_path / "a" / "b"),
        "file url": f"file://{tmp_path}/a/b",
        "object store": f"memory://{uuid.uuid4()}/a/b",
    }
    return open_location(locations[request.param])


def test_objects_are_written_once_and_read_back(location: Location) -> None:
    assert location.names() == set()
    location.write("part-00000", b"first")
    location.write("manifest.json", b"{}")
    assert location.names() == {"part-00000", "manifest.json"}
    with pytest.raises(KeyExists):
        location.write("part-00000", b"second")
    assert location.read("part-00000", 5) == b"first"


def test_missing_or_oversized_objects_are_rejected(location: Location) -> None:
    with pytest.raises(InvalidField):
        location.read("manifest.json", 10)
    location.write("part-00000", b"0123456789x")
    with pytest.raises(InvalidField):
        location.read("part-00000", 10)
    assert len(location.read("part-00000", 11)) == 11


def test_a_pipe_in_a_backup_is_named_without_blocking(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "part-00000")
    with pytest.raises(OSError, match=r"not a regular file.*part-00000"):
        open_location(str(tmp_path)).read("part-00000", 10)


@pytest.mark.parametrize("driver", ["s3fs", "adlfs"])
@pytest.mark.parametrize("others", [set(), {"file"}, {"monday/"}])
def test_only_the_marker_of_the_folder_itself_is_ignored(
    driver: str, others: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The listings are those of the drivers; test_object_store_backup.py uses the drivers themselves."""
    content = [f"/bucket/monday/{name}" for name in others]
    listed = ["/bucket/monday/", *content] if driver == "s3fs" else ["/bucket/monday"]
    monkeypatch.setattr(MemoryFileSystem, "ls", lambda *_, **__: listed)
    monkeypatch.setattr(MemoryFileSystem, "find", lambda *_, **__: content)
    assert open_location("memory://bucket/monday").names() == {name.rstrip("/") for name in others}


def test_an_object_is_not_an_empty_location() -> None:
    parent = f"memory://{uuid.uuid4()}"
    open_location(parent).write("monday", b"content")
    assert open_location(f"{parent}/monday").names() == {"monday"}


def test_an_object_that_is_not_listed_yet_is_not_overwritten(monkeypatch: pytest.MonkeyPatch) -> None:
    """The store rejects the write whatever an earlier listing showed: two commands may write at once."""
    location = f"memory://{uuid.uuid4()}/a"
    open_location(location).write("part-00000", b"first")
    monkeypatch.setattr(MemoryFileSystem, "ls", lambda *_, **__: [])
    with pytest.raises(KeyExists):
        open_location(location).write("part-00000", b"second")
    assert open_location(location).read("part-00000", 10) == b"first"


def test_a_write_retried_by_the_driver_succeeds(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first response was lost; the retry finds what the first request wrote."""
    write = MemoryFileSystem.pipe_file

    def repeat(*arguments: Any, **options: Any) -> None:
        for _ in range(2):
            write(*arguments, **options)

    monkeypatch.setattr(MemoryFileSystem, "pipe_file", repeat)
    location = open_location(f"memory://{uuid.uuid4()}/a")
    location.write("part-00000", b"first")
    assert location.read("part-00000", 10) == b"first"


def test_driver_errors_are_one_line_without_the_url_signature(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*arguments: object, **options: object) -> None:
        raise RuntimeError("GET http://store/x?sig=secret refused\nmore")

    monkeypatch.setattr(MemoryFileSystem, "ls", refuse)
    with pytest.raises(OSError, match=r"x: RuntimeError: GET http://store/x refused$"):
        open_location("memory://x").names()


@pytest.mark.parametrize("url", ["nonsense://bucket/x", "s3-not-installed://x"])
def test_an_unknown_url_scheme_is_reported(url: str) -> None:
    with pytest.raises(InvalidField, match=url.partition(":")[0]):
        open_location(url)


def test_backup_files_are_owner_only_and_leave_no_temporary_files(tmp_path: Path) -> None:
    location = open_location(str(tmp_path / "backup"))
    location.write("manifest.json", b"{}")
    assert stat.S_IMODE((tmp_path / "backup").stat().st_mode) == 0o700
    assert stat.S_IMODE((tmp_path / "backup" / "manifest.json").stat().st_mode) == 0o600
    assert [path.name for path in (tmp_path / "backup").iterdir()] == ["manifest.json"]
