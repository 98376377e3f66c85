"""Code outside ``partition/store`` reads a replica through a snapshot or a method, never its internals."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

import hsm_pool

PACKAGE = Path(hsm_pool.__file__).parent
NEEDS_LOCK = r"observe_(?!exit|disconnect)\w+|renewal_\w+|expire|surrender|sleep|load|release_confirmed"
"""The methods by which the parts of a replica record an event."""
INTERNAL = re.compile(rf"replica\.((\w+\.)?_\w+|renewals|turns|\w+\.({NEEDS_LOCK}))$")


def forbidden_uses(source: str) -> list[str]:
    """Return the uses of private attributes of a replica or its parts, and of its internal parts."""
    attributes = [
        ast.unparse(node) for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Attribute)
    ]
    return [attribute for attribute in attributes if INTERNAL.search(attribute)]


@pytest.mark.parametrize(
    "source",
    [
        "replica._monitor",
        "self._replica.peers._tracker",
        "p.serving().replica.renewals",
        "replica.lease.expire",
    ],
)
def test_direct_access_is_detected(source: str) -> None:
    assert forbidden_uses(f"{source}, replica.snapshot.state, self._replica.lease.stopped") == [source]


def test_only_the_store_package_uses_live_replica_state() -> None:
    sources = {
        path.relative_to(PACKAGE): path.read_text()
        for path in PACKAGE.rglob("*.py")
        if path.parent != PACKAGE / "partition/store"
    }
    users = {path: source for path, source in sources.items() if "replica." in source}
    assert users
    assert [f"{path}: {use}" for path, source in users.items() for use in forbidden_uses(source)] == []
