"""Recognizes values in YAML, JSON and dotenv files that are valid, but not read as the user typed them.

Every result is a fixed phrase. Nothing is copied from the file or from PyYAML's messages, because an alias, a
tag or a key may be part of a password.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

import yaml

WARNINGS_MAX: Final = 20

UNKNOWN_ALIAS: Final = "the alias refers to no earlier value: put a value that starts with * in quotes"
UNKNOWN_TAG: Final = "YAML tags are not supported: put a value that starts with ! in quotes"
_YAML_BACKSLASH: Final = "a backslash in double quotes starts an escape: use single quotes, or double it"
_JSON_BACKSLASH: Final = "a backslash starts an escape: double it"
_ANCHOR: Final = "put a value that starts with & in quotes"
_COMMA: Final = "inside { }, put a value that contains a comma in quotes"
_SYMBOL: Final = "put a value that starts with a symbol in quotes"

_NEAR_COMMENT: Final = re.compile(r"[ \t]#|[ \t]*+#\S")
"""Matches a comment that may be the rest of a value. One with two spaces before it and one after is not."""
_TIGHT_COMMA: Final = re.compile(r",[^\s}\]]")
_SAFE_ESCAPE: Final = re.compile(r'\\(?:[\\"/u]|U000|x[A-F][0-9A-F]|r(?=\\n))')
_ACCIDENTAL_ESCAPE: Final = re.compile(
    r"""
    \\[0abefrvNLP_]                                # characters that text rarely contains
    | (?: (?<![\w\\])[A-Za-z]: | %\w{1,64}+%       # C:\temp, %TEMP%\new
        | (?<![^"= ])\.\.? | "\0[\w.-]++           # .\new, \\host\temp
      ) (?:\0[^\\;]{0,260}+)? \\\w\w
    | "[A-Z][A-Z0-9-]++\\[nt][a-z.]++"             # DOMAIN\tom
    """,
    re.VERBOSE,
)
"""Applies to a quoted string in which each doubled backslash has been replaced by NUL."""
_WRAP_COLUMN: Final = 80
"""Programs that write YAML wrap values after this column, and intend the line breaks to become spaces."""


@dataclass(slots=True)
class Reading:
    """How a file's syntax may have made a value differ from what the user meant.

    Attributes:
        change: How the value was shortened or changed, and how to prevent that.
        null_cause: Why a YAML value is null although the user typed something.
        has_unused_anchor: Whether the value has an anchor that no alias has used so far.
    """

    change: str = ""
    null_cause: str = ""
    has_unused_anchor: bool = False

    @property
    def warning(self) -> str:
        """The warning for a secret with this value, or "". Read it after the whole file has been parsed."""
        if self.has_unused_anchor:
            return f"the value's first word is read as a YAML anchor and is not stored: {_ANCHOR}"
        return self.change


def limit_warnings(warnings: Sequence[str], source: str) -> tuple[str, ...]:
    """Return the first WARNINGS_MAX warnings about the file ``source``, and one that counts the others."""
    omitted = len(warnings) - WARNINGS_MAX
    count = [f"{source}: {omitted} more not shown"] if omitted > 0 else []
    return (*warnings[:WARNINGS_MAX], *count)


def comment_change(text: str, end: int) -> str:
    """Return a warning if a comment directly follows the unquoted value that ends at index ``end``."""
    if _NEAR_COMMENT.match(text, end):
        return "the text from # on is read as a comment and is not stored: put the value in quotes"
    return ""


def json_reading(source: str) -> Reading:
    """Examine a JSON string, given as it appears in the file."""
    return Reading(_escape_change(source, _JSON_BACKSLASH))


def yaml_reading(text: str, event: yaml.ScalarEvent) -> Reading:
    """Examine a scalar of the YAML document ``text``."""
    assert event.start_mark
    assert event.end_mark
    start, end = event.start_mark.index, event.end_mark.index
    if event.style is None and not event.value:
        return Reading(null_cause=_ANCHOR if event.anchor else _null_cause(text, start))
    change = _yaml_change(text, start, end, event.start_mark.column, event)
    return Reading(change, has_unused_anchor=bool(event.anchor))


def _null_cause(text: str, position: int) -> str:
    if text[position - 1 : position] != ":":  # an entry without a colon
        return f"an entry has no value; {_COMMA}, and a space after each colon"
    return "put a value that starts with # in quotes" if _NEAR_COMMENT.match(text, position) else ""


def _yaml_change(text: str, start: int, end: int, column: int, event: yaml.ScalarEvent) -> str:
    source = text[start:end]
    if event.style in {"|", ">"}:
        return "" if event.value else f"the value is read as an empty YAML block: {_SYMBOL}"
    if event.style == '"' and (change := _escape_change(source, _YAML_BACKSLASH)):
        return change
    if "\n" in source and any(
        line.strip() and following.strip() and len(line) <= _WRAP_COLUMN and not line.endswith("\\")
        for line, following in pairwise(text[start - column : end].split("\n"))
    ):
        return "the value's lines are joined with spaces: start it with | to keep them, or >- to join them"
    if event.style:
        return comment_change(text, end) if text.startswith("#", end) else ""
    if _TIGHT_COMMA.match(text, end):
        return f"the value ends at a comma: {_COMMA}"
    return comment_change(text, end)


def _escape_change(source: str, remedy: str) -> str:
    if "\\" not in source:
        return ""
    masked = _SAFE_ESCAPE.sub(lambda found: "\0" if found[0] == "\\\\" else "_", source)
    return f"the value is not stored as typed, because {remedy}" if _ACCIDENTAL_ESCAPE.search(masked) else ""


def path_cause(path: str) -> str:
    """Return a likely reason why no file has this path, or ""."""
    if "\\" in path or not path.isprintable():
        return "the path contains a backslash or an invisible character; separate directories with /"
    return "~ and variables are not expanded in a path" if path.startswith(("~", "$", "%")) else ""
