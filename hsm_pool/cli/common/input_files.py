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
from security_domain.errors import SecurityDomainError, UnreadableFile

_ENCODING_OVERHEAD = 4
"""Factor by which indentation and UTF-16 can make a document larger than its canonical form."""


@contextmanager
def errors_for_file(path: Path, next_steps: str = "") -> Iterator[None]:
    """Turn errors about a file's content into a command failure whose message starts with the file name.

    ``next_steps`` is shown if the error has no hint of its own.
    """
    try:
        yield
    except (SecurityDomainError, InvalidField) as error:
        cause = failure_of(error)
        raise Failure(
            f"{path}: {cause.message}", cause.next_steps or next_steps, cause.exit_code, reason=cause.reason
        ) from None


def read_bounded(path: Path, bytes_max: int) -> bytes:
    """Return a file's content, or exit with an error if it is larger than ``bytes_max``.

    The limit also applies to device files, whose size is not known in advance.
    """
    with path.open("rb") as stream:
        content = stream.read(bytes_max + 1)
    if len(content) > bytes_max:
        fail(f"{path} has more than {bytes_max} bytes")
    return content


def read_json(path: Path, bytes_max: int, next_steps: str = "") -> bytes:
    """Read a file that holds a JSON object, and return the object serialized in canonical form.

    The result is the same even if an editor has reformatted the file.
    """
    content = read_bounded(path, _ENCODING_OVERHEAD * bytes_max)
    with errors_for_file(path, next_steps):
        canonical = saved_json.canonicalize(content)
        if len(canonical) > bytes_max:
            raise UnreadableFile(f"the document has more than {bytes_max} bytes")
        return canonical


def read_utf8(path: Path, bytes_max: int, next_steps: str = "") -> bytes:
    """Read a JSON file, check its syntax, and return its text as UTF-8 bytes.

    A byte order mark is removed. The JSON is not reserialized, so its white space and field order are kept.
    """
    with errors_for_file(path, next_steps):
        content = saved_text.decode(read_bounded(path, _ENCODING_OVERHEAD * bytes_max)).encode()
        saved_json.load(content)
        if len(content) > bytes_max:
            raise UnreadableFile(f"the document has more than {bytes_max} bytes")
        return content


def read_value(path: Path, bytes_max: int) -> Any:
    """Read and parse a JSON document that may be hand-written.

    Raises:
        UnreadableFile: The file is not valid JSON.
    """
    return saved_json.load(read_bounded(path, bytes_max))


def read_token(path: Path, bytes_max: int) -> str:
    """Read a file that holds a single value, such as a bearer token, and return that value.

    A byte order mark, and any quotes or spaces around the value, are removed.
    """
    with errors_for_file(path):
        return saved_text.decode_line(read_bounded(path, bytes_max))


def read_text(path: Path, length_max: int) -> str:
    """Read text from a file, or from standard input if the path is ``-``.

    If the text is a single line, its trailing newline is removed.
    """
    if str(path) == "-":
        content = sys.stdin.buffer.read(_ENCODING_OVERHEAD * length_max + 1)
    else:
        content = read_bounded(path, _ENCODING_OVERHEAD * length_max)
    with errors_for_file(path):
        text = saved_text.decode(content)
    line = text.removesuffix("\n").removesuffix("\r")
    return text if "\n" in line else line


@contextmanager
def fail_on_parse_error(
    path: Path, otherwise: str, next_steps: str, exit_code: int = FAILED
) -> Iterator[None]:
    """Turn parsing errors in the block into a command failure that names the file.

    Args:
        path: The file.
        otherwise: The message that follows the file name, such as "is not an attempt file". The parser's
            error is appended if it is known.
        next_steps: The hint to show.
        exit_code: The command's exit code.
    """
    try:
        yield
    except UnreadableFile as error:
        fail(f"{path} {otherwise}: {error}", next_steps, exit_code)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError, OverflowError):
        fail(f"{path} {otherwise}", next_steps, exit_code)
