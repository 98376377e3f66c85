"""Paths lead to the right operation, whatever keys are called (G8)."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from hsm_pool.common.network.router import NoSuchMethod, NoSuchPath, Router


@dataclass(frozen=True)
class Route:
    method: str
    path: str


VERSION = "0aB1" * 8
ROUTES = (
    Route("GET", "/keys"),
    Route("POST", "/keys/restore"),
    Route("GET", "/keys/<name>"),
    Route("GET", "/keys/<name>/versions"),
    Route("GET", "/keys/<name>/<version>"),
    Route("POST", "/keys/<name>/<version>/sign"),
    Route("GET", "/keys/issuers"),
    Route("GET", "/keys/issuers/<name>"),
)


@pytest.mark.parametrize(
    ("method", "path", "route", "names"),
    [
        ("GET", "keys", 0, {}),
        ("POST", "keys/restore", 1, {}),
        ("GET", "keys/restore", 2, {"name": "restore"}),
        ("GET", "keys/a/versions", 3, {"name": "a"}),
        ("GET", "keys/versions/b", 4, {"name": "versions", "version": "b"}),
        ("POST", "keys/restore/versions/sign", 5, {"name": "restore", "version": "versions"}),
        ("GET", "KEYS", 0, {}),
        ("POST", "Keys/Restore", 1, {}),
        ("GET", "Keys/Restore", 2, {"name": "Restore"}),
        ("GET", "keys/A/Versions", 3, {"name": "A"}),
        ("POST", f"keys/A/{VERSION}/SIGN", 5, {"name": "A", "version": VERSION}),
        ("GET", "keys/issuers", 6, {}),
        ("GET", "keys/Issuers", 2, {"name": "Issuers"}),
        ("GET", "keys/Issuers/versions", 3, {"name": "Issuers"}),
        ("GET", f"keys/Issuers/{VERSION}", 4, {"name": "Issuers", "version": VERSION}),
        ("GET", "keys/Issuers/ca", 7, {"name": "ca"}),
        ("GET", "keys/issuers/Versions", 7, {"name": "Versions"}),
    ],
)
def test_a_literal_segment_wins_if_its_method_matches(
    method: str, path: str, route: int, names: dict[str, str]
) -> None:
    """A key name may equal a literal path segment."""
    assert Router(ROUTES).find(method, path.split("/")) == (ROUTES[route], names)


def test_unknown_paths_and_unknown_methods_raise_different_errors() -> None:
    """They map to 404 and 405."""
    router = Router(ROUTES)
    for path in ("nothing", "keys/a/b/c", "keys/a/b/c/sign"):
        with pytest.raises(NoSuchPath):
            router.find("GET", path.split("/"))
    with pytest.raises(NoSuchMethod):
        router.find("DELETE", ["keys", "a"])


def test_conflicting_routes_are_rejected_at_construction() -> None:
    """This is a programming error, not a client error."""
    with pytest.raises(ValueError, match="duplicate route"):
        Router((*ROUTES, Route("GET", "/keys/<name>")))
    with pytest.raises(ValueError, match="two names"):
        Router((*ROUTES, Route("GET", "/keys/<other>")))
