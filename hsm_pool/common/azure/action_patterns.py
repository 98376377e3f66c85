"""Matches Azure RBAC actions against a role's patterns, such as ``Microsoft.KeyVault/*/read``."""

from __future__ import annotations

from collections.abc import Iterable

from hsm_pool.common.azure import wildcards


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
    return wildcards.matches(pattern.lower(), action)
