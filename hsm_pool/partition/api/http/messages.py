"""HTTP request and response types that do not depend on a particular server."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from types import MappingProxyType
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote

from hsm_pool.errors import InvalidField

_PARAMETERS_MAX: Final = 16
_CACHED_QUERY_LENGTH: Final = 128


class HttpRequest(NamedTuple):
    method: str
    target: str
    """The path and query string, not decoded."""
    headers: Mapping[str, str] = MappingProxyType({})
    """Only the headers that the server uses, keyed by lowercase name."""
    body: bytes = b""
    address: str = ""
    """The client's IP address."""
    missing_length: bool = False
    """Whether this is a POST with neither Content-Length nor Transfer-Encoding."""
    last_token: dict[str, bytes] | None = None
    """A per-connection cache of the previous bearer token's digest. It needs no lock, because a connection
    handles one request at a time.
    """
    is_caller_waiting: Callable[[], bool] | None = None
    """Returns whether the connection is still open. It is set for requests that run on a worker thread."""

    @property
    def parts(self) -> Sequence[str]:
        """The percent-decoded segments of the URL path.

        Empty segments are dropped, because clients send paths with double or trailing slashes.
        """
        path = self.target.partition("?")[0]
        if "%" not in path:
            return [part for part in path.split("/") if part]
        return [unquote(part) for part in path.split("/") if part]

    @property
    def query(self) -> Mapping[str, str]:
        """The query parameters, keyed by lowercase name."""
        text = self.target.partition("?")[2]
        return _cached_query(text) if len(text) <= _CACHED_QUERY_LENGTH else _query(text)

    @property
    def parameters(self) -> Sequence[tuple[str, str]]:
        """The query parameters as sent. Of a name that is repeated, in any letter case, the first counts."""
        return _parameters(self.target.partition("?")[2])


def _parameters(text: str) -> Sequence[tuple[str, str]]:
    try:
        pairs = parse_qsl(text, keep_blank_values=True, max_num_fields=_PARAMETERS_MAX)
    except ValueError:
        raise InvalidField(
            f"the query string must have at most {_PARAMETERS_MAX} parameters", field=""
        ) from None
    first: dict[str, tuple[str, str]] = {}
    for name, value in pairs:
        first.setdefault(name.lower(), (name, value))
    return list(first.values())


def _query(text: str) -> Mapping[str, str]:
    return MappingProxyType({name.lower(): value for name, value in _parameters(text)})


_cached_query = lru_cache(maxsize=256)(_query)
"""Parses a query string with caching, because most query strings contain only api-version."""


class HttpResponse(NamedTuple):
    """An HTTP response.

    Code that copies data from the request into the response headers must validate that data first.
    """

    status: int
    headers: Mapping[str, str]
    body: bytes = b""


RESET_CONNECTION: Final = HttpResponse(0, MappingProxyType({}))
"""A sentinel response that makes the server reset the TCP connection instead of responding."""


def error_body(code: str, message: str, inner_code: str = "") -> dict[str, object]:
    error: dict[str, object] = {"code": code, "message": message}
    if inner_code:
        error["innererror"] = {"code": inner_code}
    return {"error": error}
