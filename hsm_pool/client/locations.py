"""Backup locations: a local directory, or an object store accessed by URL through fsspec.

``file://``, ``s3://``, ``abfs://`` and any other scheme with an fsspec driver are supported. Users install
the drivers (s3fs, adlfs) themselves. Drivers take credentials from their own configuration, never from this
module.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol

import fsspec

from hsm_pool.common.files.atomic_write import create_directories, write_new_file
from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.errors import InvalidField, KeyExists

__all__ = ["open_location"]

_MESSAGE_LENGTH_MAX = 200


class Location(Protocol):
    """A place that stores a backup's files, such as a directory or a bucket.

    It has no subdirectories. Each object is written once, atomically.
    """

    def names(self) -> set[str]:
        """Return the names of all objects."""

    def read(self, name: str, bytes_max: int) -> bytes:
        """Return an object's content, or raise InvalidField if it is missing or larger than ``bytes_max``."""

    def write(self, name: str, content: bytes) -> None:
        """Create an object, or raise KeyExists. An existing object is never overwritten."""


def local_path(url: str) -> Path | None:
    """Return the local file system path that ``url`` refers to, or None if it refers to an object store."""
    return Path(url.removeprefix("file://")) if "://" not in url or url.startswith("file://") else None


def open_location(url: str) -> Location:
    """Return a :class:`Location` that reads and writes the backup files at ``url``, a local path or a URL.

    Raises:
        InvalidField: No fsspec driver is installed for the URL's scheme.
    """
    if (path := local_path(url)) is not None:
        return _Directory(path)
    try:
        filesystem, root = fsspec.core.url_to_fs(url)
    except (ValueError, ImportError) as error:
        scheme = url.split("://", maxsplit=1)[0]
        raise InvalidField(f"cannot open {scheme}:// locations: {error}", field="location") from None
    return _ObjectStore(filesystem, root)


def was_written(location: Location, name: str, content: bytes) -> bool:
    """Return whether an existing object has exactly the content that was being written.

    A storage driver retries a write if the response was lost, and the retry then fails with "already exists".
    Comparing the content shows whether that error only means that the first write succeeded.
    """
    try:
        return location.read(name, len(content)) == content
    except InvalidField:
        return False


class _Directory:
    def __init__(self, path: Path) -> None:
        self._path = path

    def names(self) -> set[str]:
        if not self._path.is_dir():
            return set()
        return {entry.name for entry in self._path.iterdir() if not entry.name.startswith(".")}

    def read(self, name: str, bytes_max: int) -> bytes:
        try:
            with os.fdopen(open_regular_file(self._path / name, os.O_RDONLY, follow=True), "rb") as stream:
                content = stream.read(bytes_max + 1)
        except FileNotFoundError:
            raise InvalidField(f"{self._path / name} is missing", field="location") from None
        return _check_size(content, name, bytes_max)

    def write(self, name: str, content: bytes) -> None:
        create_directories(self._path, 0o700)
        try:
            write_new_file(self._path / name, content)
        except FileExistsError:
            raise KeyExists(f"{self._path / name} exists and is not overwritten") from None


class _ObjectStore:
    """A backup location in an object store, accessed through fsspec.

    Writes are atomic. S3 and Azure Blob Storage reject an attempt to overwrite an object on the server side.

    Any exception from the storage driver is converted to an OSError that has the first line of its message.
    URL query strings are removed from the message, because they may contain a secret signature.
    """

    def __init__(self, filesystem: Any, root: str) -> None:
        self._filesystem = filesystem
        self._root = root.rstrip("/")

    def names(self) -> set[str]:
        self._filesystem.invalidate_cache()
        try:
            with _translate_errors(self._root):
                listed = self._filesystem.ls(self._root, detail=False)
                if listed == [self._root]:  # adlfs lists a folder's marker as a file, and hides its content
                    listed = self._filesystem.find(self._root, maxdepth=1, withdirs=True)
        except FileNotFoundError:
            return set()
        marker = f"{self._root}/"  # a console creates a folder as an empty object with this name
        return {entry.rstrip("/").rsplit("/", 1)[-1] for entry in listed if entry != marker}

    def read(self, name: str, bytes_max: int) -> bytes:
        path = f"{self._root}/{name}"
        try:
            with _translate_errors(path):
                content = self._filesystem.cat_file(path, start=0, end=bytes_max + 1)
        except FileNotFoundError:
            raise InvalidField(f"{path} is missing", field="location") from None
        return _check_size(content, name, bytes_max)

    def write(self, name: str, content: bytes) -> None:
        path = f"{self._root}/{name}"
        exists = KeyExists(f"{path} exists and is not overwritten")
        if name in self.names():  # for stores without conditional writes
            raise exists
        try:
            with _translate_errors(path):
                self._create(name, content)
        except FileExistsError:
            if not was_written(self, name, content):
                raise exists from None
        except FileNotFoundError:
            raise InvalidField(f"{path}: there is no such bucket or container", field="location") from None

    def _create(self, name: str, content: bytes) -> None:
        try:
            self._filesystem.pipe_file(f"{self._root}/{name}", content, mode="create")
        except ValueError:
            # After the upload, adlfs 2026.8 parses a first folder that has a colon as a host and a port.
            if not was_written(self, name, content):
                raise


@contextmanager
def _translate_errors(path: str) -> Iterator[None]:
    try:
        yield
    except (FileNotFoundError, FileExistsError):
        raise
    except Exception as error:  # noqa: BLE001 - drivers raise arbitrary types
        message = re.sub(r"\?\S*", "", next(iter(str(error).splitlines()), ""))
        cause = f"{type(error).__name__}: {message[:_MESSAGE_LENGTH_MAX]}"
        raise OSError(f"object store request failed for {path}: {cause}") from None


def _check_size(content: bytes, name: str, bytes_max: int) -> bytes:
    if len(content) > bytes_max:
        raise InvalidField(f"{name} exceeds the limit of {bytes_max} bytes", field="location")
    return content
