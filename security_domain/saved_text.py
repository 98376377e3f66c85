"""Decodes text files, including those with a byte-order mark, UTF-16 encoding or Windows line endings."""

from __future__ import annotations

import json

from security_domain.errors import UnreadableFile

_MARK = "\ufeff"


def decode(data: bytes) -> str:
    """Return the text of a file without its byte-order mark.

    Raises:
        UnreadableFile: The data is not text in UTF-8, UTF-16 or UTF-32.
    """
    try:
        return data.decode(json.detect_encoding(data)).removeprefix(_MARK)
    except ValueError:
        raise UnreadableFile("it must be text in UTF-8 or UTF-16", "save it as UTF-8") from None


def decode_line(data: bytes) -> str:
    """Decode a text file that holds one value, such as a token. Strip surrounding quotes and whitespace.

    Raises:
        UnreadableFile: The data is not text.
    """
    text = decode(data).strip()
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] == '"' else text
