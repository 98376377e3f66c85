"""Matches Azure RBAC actions against a role's patterns, such as ``Microsoft.KeyVault/*/read``."""

from __future__ import annotations

from collections.abc import Iterable


def allows(patterns: Iterable[str], excluded: Iterable[str], action: str) -> bool:
    """Return whether ``action`` matches one of ``patterns`` and none of ``excluded``, ignoring case."""
    action = action.lower()
    return any(_matches(pattern, action) for pattern in patterns) and not any(
        _matches(pattern, action) for pattern in excluded
    )


def _matches(pattern: str, action: str) -> bool:
    """As in Azure, ``vaults/*/read`` also matches ``vaults/read``."""
    if "/*/" in pattern and _matches(pattern.replace("/*/", "/"), action):
        return True
    first, *rest = pattern.lower().split("*")
    if not rest:
        return action == first
    position = len(first)
    for part in rest[:-1]:
        if (position := action.find(part, position)) < 0:
            return False
        position += len(part)
    return action.startswith(first) and action[position:].endswith(rest[-1])
