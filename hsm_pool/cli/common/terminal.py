"""All human-readable output of ``mhsm`` goes through this module, which escapes control characters.

Tags, subjects, principals and file names come from other users. Printed raw, they could move the cursor,
reorder a line or add a table row. Commands therefore pass each line separately: a newline inside a line is
data, and is escaped. tests/integration/cli/test_terminal.py fails if a command prints in any other way.
"""

from __future__ import annotations

import sys
import unicodedata
from typing import Final

import click

_ESCAPED_CATEGORIES: Final = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
"""C0 and C1 controls, format characters (bidi, zero width), surrogates, line and paragraph separators."""
_JOINERS: Final = frozenset("\u200c\u200d")
"""Format characters that Persian, Indic scripts and emoji need. They affect only their neighbors."""


def escape(text: str) -> str:
    r"""Return text with each control character written as in Python, such as ``\n`` or ``\u202e``."""
    if text.isprintable():
        return text
    return "".join(ascii(character)[1:-1] if _is_control(character) else character for character in text)


def _is_control(character: str) -> bool:
    return unicodedata.category(character) in _ESCAPED_CATEGORIES and character not in _JOINERS


def echo(*lines: str, err: bool = False) -> None:
    """Print each argument, escaped, as exactly one line."""
    click.echo("\n".join(map(escape, lines)), err=err)


def warn(message: str) -> None:
    """Print "warning: MESSAGE" to standard error."""
    echo(f"warning: {message}", err=True)


def write_exact(content: bytes) -> None:
    """Write unescaped bytes to standard output. Use it only for content that the user asked to print."""
    sys.stdout.buffer.write(content)
    sys.stdout.buffer.flush()
