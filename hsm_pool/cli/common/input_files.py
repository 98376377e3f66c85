"""Reads input files, accepting the encodings and formatting that editors, Windows and other tools produce."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from hsm_pool.cli.common.exit_codes import FAILED, Failure, fail
from hsm_pool.cli.common.runner import failure_of
from hsm_pool.errors import InvalidField
from security_domain import saved_json, saved_text
from security_domain.errors import KeyUnavailable, SecurityDomainError, UnreadableFile

_ENCODING_OVERHEAD = 4
"""Factor by which indentation and UTF-16 can make a document larger than its canonical form."""


@contextmanager
def errors_for_file(path: Path, next_steps: str = "") -> Iterator[None]:
    """Prefix errors about a file's content with its name. ``next_steps`` is for errors without a hint."""
    try:
        yield
    except KeyUnavailable:
        raise  # the token is at fault, not the file
    except (SecurityDomainError, InvalidField) as error:
        cause = failure_of(error)
        raise Failure(
            f"{path}: {cause.message}", cause.next_steps or next_steps, cause.exit_code, reason=cause.reason
        ) from None


def read_bounded(path: Path, bytes_max: int) -> bytes:
    """Return a file's content, or exit if it exceeds ``bytes_max``. This also limits device files."""
    with path.open("rb") as stream:
        content = stream.read(bytes_max + 1)
    if len(content) > bytes_max:
        fail(f"{path} has more than {bytes_max} bytes")
    return content


def read_json(path: Path, bytes_max: int, next_steps: str = "") -> bytes:
    """Return a file's JSON object in canonical form, so that reformatting the file changes nothing."""
    content = read_bounded(path, _ENCODING_OVERHEAD * bytes_max)
    with errors_for_file(path, next_steps):
        canonical = saved_json.canonicalize(content)
        if len(canonical) > bytes_max:
            raise UnreadableFile(f"the document has more than {bytes_max} bytes")
        return canonical


def read_utf8(path: Path, bytes_max: int, next_steps: str = "") -> bytes:
    """Return a JSON file's text as UTF-8 without a byte order mark. It is validated, but not reserialized."""
    with errors_for_file(path, next_steps):
        content = saved_text.decode(read_bounded(path, _ENCODING_OVERHEAD * bytes_max)).encode()
        saved_json.load(content)
        if len(content) > bytes_max:
            raise UnreadableFile(f"the document has more than {bytes_max} bytes")
        return content


def read_value(path: Path, bytes_max: int) -> Any:
    """Parse a JSON file that may be hand-written, or raise UnreadableFile."""
    return saved_json.load(read_bounded(path, bytes_max))


def read_token(path: Path, bytes_max: int) -> str:
    """Return a file's single value, without a byte order mark or surrounding quotes and spaces."""
    with errors_for_file(path):
        return saved_text.decode_line(read_bounded(path, bytes_max))


def read_undecoded_text(path: Path, length_max: int) -> bytes:
    """Read a file, or standard input for ``-``, of up to ``length_max`` characters in any encoding."""
    if str(path) == "-":
        return sys.stdin.buffer.read(_ENCODING_OVERHEAD * length_max + 1)
    return read_bounded(path, _ENCODING_OVERHEAD * length_max)


def read_text(path: Path, length_max: int) -> str:
    """Read a file, or standard input for ``-``. A single line loses its trailing newline."""
    content = read_undecoded_text(path, length_max)
    with errors_for_file(path):
        text = saved_text.decode(content)
    line = text.removesuffix("\n").removesuffix("\r")
    return text if "\n" in line else line


@contextmanager
def fail_on_parse_error(
    path: Path, otherwise: str, next_steps: str, exit_code: int = FAILED
) -> Iterator[None]:
    """Turn parsing errors into a failure: the file name, ``otherwise``, and the parser's error if known."""
    try:
        yield
    except UnreadableFile as error:
        fail(f"{path} {otherwise}: {error}", next_steps, exit_code)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, OverflowError):
        fail(f"{path} {otherwise}", next_steps, exit_code)
