"""The one reader of a pool's own JSON files. It never blocks, and limits their size and nesting."""

from __future__ import annotations

import errno
import json
from pathlib import Path
from typing import Any, Final, Literal

from hsm_pool.common.files.regular_files import read_own_file, read_regular_file

Links = Literal["any", "hard", "none"]
"""The links that a path may be. Use "none" where another user can write, and "hard" in a snapshot."""

BYTES_MAX: Final = 16 * 1024 * 1024
DEPTH_MAX: Final = 200
"""More than a template may have, and little enough for code that walks a document recursively."""


class DamagedFile(OSError, ValueError):
    """A file is not regular, is too large, or is not JSON. The message quotes none of its content."""

    def __init__(self, path: Path, problem: str) -> None:
        super().__init__(errno.EINVAL, problem, str(path))

    def __str__(self) -> str:
        return f"{self.filename} is damaged: {self.strerror}"


def read(path: Path, bytes_max: int = BYTES_MAX, *, links: Links = "any") -> Any:
    """Return a file's JSON value. Raise DamagedFile, or another OSError if the file cannot be opened."""
    content = read_content(path, bytes_max, links=links)
    try:
        return parse(content)
    except ValueError as error:
        raise DamagedFile(path, str(error)) from None


def read_content(path: Path, bytes_max: int = BYTES_MAX, *, links: Links = "any") -> bytes:
    """Like :func:`read`, but return the bytes, for a file that is copied, hashed or has its own parser."""
    try:
        if links == "none":
            return read_own_file(path, bytes_max)
        return read_regular_file(path, bytes_max, follow=links == "any")
    except OSError as error:
        if error.errno in {errno.EINVAL, errno.EFBIG}:
            raise DamagedFile(path, str(error.strerror)) from None
        raise


def parse(content: bytes | str) -> Any:
    """Return a JSON value, or raise a ValueError that quotes none of the content."""
    try:
        value = json.loads(content)
        if not _is_too_deep(value):
            return value
    except UnicodeDecodeError:
        raise ValueError("it must be UTF-8 text") from None
    except json.JSONDecodeError as error:
        raise ValueError(f"it must be JSON: {error}") from None
    except RecursionError:
        pass
    raise ValueError(f"it must be nested at most {DEPTH_MAX} levels deep")


def _is_too_deep(value: Any) -> bool:
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        containers = [each for each in level if isinstance(each, dict | list)]
        if not containers:
            return False
        level = [
            inner for each in containers for inner in (each.values() if isinstance(each, dict) else each)
        ]
    return True
