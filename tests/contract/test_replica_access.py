"""Code outside ``partition/store`` reads a replica through a snapshot or a method, never its internals."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

import hsm_pool

PACKAGE = Path(hsm_pool.__file__).parent
SNAPSHOT_SHORTHANDS = {"head", "keys", "state"}
"""Each of these reads the latest snapshot again, so two of them can disagree."""


def forbidden_uses(source: str) -> list[str]:
    """Return the expressions that read a private attribute or a snapshot shorthand of a replica."""
    return [
        ast.unparse(node)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute)
        and (node.attr.startswith("_") or node.attr in SNAPSHOT_SHORTHANDS)
        and ast.unparse(node.value).endswith("replica")
    ]


@pytest.mark.parametrize("source", ["replica._condition", "self._replica.state", "p.serving().replica.keys"])
def test_direct_access_is_detected(source: str) -> None:
    assert forbidden_uses(f"{source}, replica.snapshot.state, self._replica.index") == [source]


def test_only_the_store_package_uses_live_replica_state() -> None:
    sources = {
        path.relative_to(PACKAGE): path.read_text()
        for path in PACKAGE.rglob("*.py")
        if path.parent != PACKAGE / "partition/store"
    }
    users = {path: source for path, source in sources.items() if "replica." in source}
    assert users
    assert [f"{path}: {use}" for path, source in users.items() for use in forbidden_uses(source)] == []
