"""Matches text against a pattern in which only ``*`` is a wildcard."""

from __future__ import annotations


def matches(pattern: str, value: str) -> bool:
    """Compare case-sensitively. Unlike ``fnmatch``, this does not cache the pattern, which can be secret."""
    first, *rest = pattern.split("*")
    if not rest:
        return value == first
    position = len(first)
    for part in rest[:-1]:
        if (position := value.find(part, position)) < 0:
            return False
        position += len(part)
    return value.startswith(first) and value.endswith(rest[-1], position)
