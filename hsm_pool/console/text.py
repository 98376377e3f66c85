"""Neutralizes the control characters in users' text, such as a right-to-left override in a tag.

Jinja passes the result of every template expression through :func:`neutralize`, so a page is safe by default.
The escapes are those that ``mhsm`` prints.
"""

from __future__ import annotations

import re

from markupsafe import Markup

from hsm_pool.cli.common.terminal import escape


def neutralize(value: object) -> object:
    r"""Write each control character of a string as an escape, such as ``\u202e``.

    Markup is unchanged: it is the output of a macro, or of :func:`exact`.
    """
    return escape(value) if isinstance(value, str) and not isinstance(value, Markup) else value


def neutralize_block(text: str) -> str:
    """Like :func:`neutralize`, but keep line breaks and tabs."""
    return re.sub(r"[^\t\r\n]+", lambda run: escape(run[0]), text)


def with_symbols(text: str) -> str:
    """Replace the characters that a textarea cannot hold with their symbols, as console.js does.

    Many fonts lack Unicode's own symbols for control characters.
    """
    return text.replace("\r", "←").replace("\0", "◊")


def exact(text: str) -> Markup:
    """Return HTML that the browser parses back to ``text``, including its control characters.

    Use this only for text that is neutralized or invisible, or that the user has just typed.
    """
    return Markup.escape(text).replace("\r", Markup("&#13;"))  # browsers turn a literal CR into LF
