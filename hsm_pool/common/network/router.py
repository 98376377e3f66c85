"""Matches a request to a route by its path segments and then by its method."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, Generic, Protocol, TypeVar

_FORMATS: Final = {"version": re.compile(r"[0-9a-fA-F]{32}")}
"""The expected format of certain path parameters. A segment in another format matches the parameter only if
no other route matches the request.
"""


class Routed(Protocol):
    """The interface of a route: an HTTP method and a path template such as ``/keys/<name>``.

    A segment in angle brackets is a path parameter, which matches any text. If its name ends with ``+``,
    it matches one or more segments, and only if no other route does.
    """

    @property
    def method(self) -> str:
        """HTTP method."""

    @property
    def path(self) -> str:
        """Path, such as ``/keys/<name>``."""


R = TypeVar("R", bound=Routed)


class NoSuchPath(Exception):
    """No route matches the request path."""


class NoSuchMethod(Exception):
    """The path matches a route, but not with the request's method."""

    def __init__(self, allowed: Iterable[str]) -> None:
        super().__init__()
        self.allowed = sorted(allowed)
        """The methods that the path supports."""


@dataclass(slots=True)
class _Node(Generic[R]):
    """A node in the routing tree, shared by all routes with the same path prefix."""

    routes: dict[str, R] = field(default_factory=dict)
    """The routes that end here, keyed by HTTP method."""
    literal: dict[str, _Node[R]] = field(default_factory=dict)
    """The children for literal segments, keyed by the lowercase segment."""
    spellings: set[str] = field(default_factory=set)
    """The capitalizations that the routes use for the literal path segment that leads to this node."""
    any: _Node[R] | None = None
    name: str = ""
    """The name of the path parameter that the ``any`` child matches."""
    several: dict[str, _Node[R]] = field(default_factory=dict)
    """The children for parameters that match several segments, keyed by the parameter's name."""


class Router(Generic[R]):
    """A tree of routes, indexed by path segment.

    Raises:
        ValueError: Two routes have the same method and path, or name the same path parameter differently.
    """

    def __init__(self, routes: Iterable[R]) -> None:
        self._root: _Node[R] = _Node()
        for route in routes:
            node = self._root
            for part in route.path.strip("/").split("/"):
                node = _add_child(node, part)
            if route.method in node.routes:
                raise ValueError(f"duplicate route: {route.method} {route.path}")
            node.routes[route.method] = route

    def find(self, method: str, parts: Sequence[str]) -> tuple[R, dict[str, str]]:
        """Return the matching route and the values of its path parameters.

        Literal segments match case-insensitively. If several routes match the path and method, an exact-case
        literal has priority, then a path parameter, then a literal that differs in case. So
        ``/certificates/issuers`` lists issuers, and ``/certificates/Issuers`` is the certificate of that
        name.

        Raises:
            NoSuchPath: No route matches the path.
            NoSuchMethod: Routes match the path, but none has this method.
        """
        allowed: set[str] = set()
        for check_formats in (True, False):
            search: _Search[R] = _Search(method, parts, check_formats, allowed)
            if route := search.below(self._root, 0):
                return route, search.names
        raise NoSuchMethod(allowed) if allowed else NoSuchPath


def _add_child(node: _Node[R], part: str) -> _Node[R]:
    if not part.startswith("<"):
        literal = node.literal.setdefault(part.lower(), _Node())
        literal.spellings.add(part)
        return literal
    name = part.strip("<>")
    if name.endswith("+"):
        return node.several.setdefault(name, _Node())
    if node.any is None:
        node.any, node.name = _Node(), name
    if node.name != name:
        raise ValueError(f"routes use two names for the same path parameter: <{node.name}> and <{name}>")
    return node.any


@dataclass(slots=True)
class _Search(Generic[R]):
    method: str
    parts: Sequence[str]
    check_formats: bool
    allowed: set[str]
    """Collects the methods of the routes whose path matches."""
    names: dict[str, str] = field(default_factory=dict)

    def below(self, node: _Node[R], index: int) -> R | None:
        if index == len(self.parts):
            self.allowed.update(node.routes)
            return node.routes.get(self.method)
        return self._one(node, index) or self._several(node, index)

    def _several(self, node: _Node[R], index: int) -> R | None:
        for name, child in node.several.items():
            for end in range(index + 1, len(self.parts) + 1):
                if route := self.below(child, end):
                    self.names[name] = "/".join(self.parts[index:end])
                    return route
        return None

    def _one(self, node: _Node[R], index: int) -> R | None:
        part = self.parts[index]
        literal = node.literal.get(part.lower())
        if literal is None:
            return self._named(node, index)
        if part in literal.spellings:
            return self.below(literal, index + 1) or self._named(node, index)
        return self._named(node, index) or self.below(literal, index + 1)

    def _named(self, node: _Node[R], index: int) -> R | None:
        part, pattern = self.parts[index], _FORMATS.get(node.name)
        if node.any is None or (self.check_formats and pattern and not pattern.fullmatch(part)):
            return None
        route = self.below(node.any, index + 1)
        if route is not None:
            self.names[node.name] = part
        return route
