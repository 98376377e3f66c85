"""Detects that a new interpreter would not load the code that a preloader has loaded."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path


class LoadedCode:
    """A snapshot of the import path and of some packages' files. Create it before importing the packages."""

    def __init__(self, packages: Iterable[Path]) -> None:
        self._packages = [str(package) for package in packages]
        self._files = self._list_files()
        self._import_path = [entry for entry in sys.path if os.access(entry, os.R_OK)]
        self._imported: list[str] = []

    def record_imports(self) -> None:
        """Add the modules and shared libraries that are loaded now, which include the dependencies."""
        mappings = (line.split(maxsplit=5) for line in Path("/proc/self/maps").read_bytes().splitlines())
        files = {os.fsdecode(fields[-1]) for fields in mappings if b"x" in fields[1]}
        for module in sys.modules.copy().values():
            attributes = getattr(module, "__dict__", {})
            # Python lists a package's directory to find its modules.
            files.update([attributes.get("__file__") or "", *attributes.get("__path__", ())])
        self._imported = [file for file in files if file.startswith("/") and os.access(file, os.R_OK)]

    def check(self) -> None:
        """Raise OSError if the code has changed, or the current user or mounts hide a part of it."""
        for entry in self._import_path:
            if not os.access(entry, os.F_OK):
                raise OSError(f"{entry} is on the import path, but is not accessible")
        for file in self._imported:
            if not os.access(file, os.R_OK):
                raise OSError(f"{file} was imported, but is not readable")
        if self._list_files() != self._files:
            raise OSError("the code has changed since it was imported")

    def _list_files(self) -> set[tuple[str, int, int]]:
        return {file for package in self._packages for file in _files_below(package)}


def _files_below(directory: str) -> Iterator[tuple[str, int, int]]:
    for entry in list(os.scandir(directory)):
        if entry.is_file():
            status = entry.stat()
            yield entry.path, status.st_size, status.st_mtime_ns
        elif entry.is_dir() and entry.name != "__pycache__":
            yield from _files_below(entry.path)
