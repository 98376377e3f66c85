"""Decodes text files, including those with a byte-order mark, UTF-16 encoding or Windows line endings."""

from __future__ import annotations

import json

from security_domain.errors import UnreadableFile

_MARK = "\ufeff"


def decode(data: bytes) -> str:
    """Return UTF-8, UTF-16 or UTF-32 text without its byte-order mark, or raise UnreadableFile."""
    try:
        return data.decode(json.detect_encoding(data)).removeprefix(_MARK)
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding).count("\n") + 1
        raise UnreadableFile(
            f"it must be text in UTF-8 or UTF-16, but line {line} is not", "save it as UTF-8"
        ) from None


def decode_line(data: bytes) -> str:
    """Return a file's one value without surrounding quotes and whitespace, or raise UnreadableFile."""
    text = decode(data).strip()
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] == '"' else text
