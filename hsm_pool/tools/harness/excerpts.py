"""Shortens a program's output for display. No verdict depends on it."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

OMISSION: Final = "..."
_ERROR: Final = re.compile(r"(?:error|exception|panic|fatal)(?: \[\w{1,64}\])?: ", re.IGNORECASE)


def excerpt(lines: Sequence[str], lines_max: int) -> list[str]:
    """Return the last lines, and before them those that state an error, with a mark for each omission.

    Node, Java, .NET and Go print the error first, and then an indented trace that may be long.
    """
    if len(lines) <= lines_max:
        return list(lines)
    errors = {line: index for index, line in enumerate(lines) if line[:1].strip() and _ERROR.search(line)}
    shown = set(sorted(errors.values())[-(lines_max // 2) :])
    for index in reversed(range(len(lines))):
        if len(shown) == lines_max:
            break
        shown.add(index)
    result = []
    for index in sorted(shown):
        if index and index - 1 not in shown:
            result.append(OMISSION)
        result.append(lines[index])
    return result
