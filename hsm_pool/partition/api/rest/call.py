"""The request and response types that route handlers use."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from types import MappingProxyType
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import orjson

from hsm_pool import limits
from hsm_pool.common.azure import request_schema
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.network.request_bounds import load_json
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.http.messages import HttpRequest
from hsm_pool.partition.api.rest import spelling
from hsm_pool.partition.api.rest.challenge import HOST
from hsm_pool.partition.core.commands import Reply
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from security_domain.encoding import decode, encode
from security_domain.errors import InvalidFile

API_VERSION: Final = re.compile(r"7\.\d(-preview(\.\d)?)?|20\d\d-\d\d-\d\d(-preview)?", re.ASCII)
"""Matches every API version that Managed HSM clients send. All versions have the same routes here."""
OWN_ROUTES: Final = "/_mhsm/"
"""Prefix of the simulator's own routes, which need no api-version."""
_API_VERSION_OPTIONAL: Final = (
    "/keys/<name>",  # Microsoft's OpenSSL engine and provider omit it
    "/securitydomain/download/pending",  # Terraform's azurerm provider omits it
    "/securitydomain/upload/pending",
    "/backup/<job>/pending",  # Azure's polling URLs omit it
    "/restore/<job>/pending",
    "/ekm/privateendpoint/operations/",
)
"""Prefixes of the Managed HSM's routes that need no api-version."""
_DEFAULT_API_VERSION: Final = "7.4"
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_DIGITS_MAX: Final = 9
_SKIP_TOKEN: Final = "$skiptoken"  # noqa: S105 - the name of a parameter
_SKIP_TOKEN_LENGTH_MAX: Final = 512
FIRST_PAGE: Final = "."
"""The page position that means "start from the beginning". A vault's list begins with an empty page,
whose nextLink contains this position.
"""
_PAGING_PARAMETERS: Final = {"api-version", _SKIP_TOKEN}
"""Query parameters that are regenerated for nextLink instead of copied from the request."""


POLL_SOON: Final = {"Retry-After": "1"}
"""The Retry-After header for a long-running operation. Without this header Azure's clients wait 30 seconds
between polls. The value is 1 because they treat 0 like a missing header.
"""


class Response(NamedTuple):
    """A route's response. ``value`` is the JSON body, or None for no body."""

    value: Mapping[str, Any] | None
    status: int = 200
    headers: Mapping[str, str] = MappingProxyType({})


class RestCall:
    """A REST request, with helpers to parse it and to build URLs for its response.

    ``names`` has the values of the path parameters in ``route_path``, such as ``/keys/<name>``.

    Raises:
        InvalidField: The api-version parameter is missing or unsupported.
    """

    def __init__(
        self, request: HttpRequest, call: Call, names: Mapping[str, str], route_path: str = ""
    ) -> None:
        self.http = request
        self._route_path = route_path
        self.call = call
        self.names = names
        default = ""
        if not requires_api_version(route_path, in_vault=bool(call.vault)):
            default = _DEFAULT_API_VERSION
        self.api_version = request.query.get("api-version", default)
        if not _is_version(self.api_version):
            raise InvalidField(
                "the api-version query parameter must be a supported version, such as 7.4",
                field="api-version",
            )

    @property
    def path(self) -> str:
        """The request's URL path, percent-decoded and without empty segments.

        The fixed segments, such as ``keys``, use the letter case of the route's template, not of the request.
        """
        if not self._route_path:
            return "/" + "/".join(self.http.parts)
        segments = self._route_path.split("/")
        return "/".join(self.names[part[1:-1]] if part.startswith("<") else part for part in segments)

    @property
    def token(self) -> str:
        """The caller's bearer token, for operations that act on the caller's behalf."""
        return self.http.headers["authorization"].partition(" ")[2].strip()

    def parameter(self, name: str) -> str:
        """Return a query parameter, or "" if it is absent."""
        return self.http.query.get(name.lower(), "")

    def number(self, name: str) -> int | None:
        """Return a non-negative integer query parameter, or None if it is absent."""
        text = self.http.query.get(name.lower())
        if text is None:
            return None
        if not (text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX):
            raise InvalidField(
                f"{name} must be a non-negative integer of at most {_DIGITS_MAX} digits", field=name
            )
        return int(text)

    def select_object(self, kind: ObjectKind = ObjectKind.KEY) -> ObjectReference:
        """Return the key, secret or certificate named in the path, and add it to the audit record."""
        return self.call.select_object(self.names["name"], self.names.get("version", ""), kind=kind)

    def mutation(self, render: Callable[[Reply], Mapping[str, Any]]) -> Request[Mapping[str, Any]]:
        """Build the ``Request`` with which a service commits a change. ``render`` builds the JSON response.

        Azure's REST requests carry no idempotency key, so a retry is treated as a new request.
        """
        self.resource("/")  # reject an invalid Host header before the change is committed
        return Request(lambda: None, b"", render, orjson.dumps, orjson.loads)

    def resource(self, path: str) -> str:
        """Return the absolute URL of a path, using the host name from the request's Host header."""
        return _origin(self.http.headers.get("host", "")) + path

    def url(self, path: str, **query: int | str) -> str:
        """Return the absolute URL of a path with this request's api-version and extra query parameters."""
        more = "".join(f"&{name}={value}" for name, value in query.items())
        return f"{self.resource(path)}?api-version={self.api_version}{more}"

    def page_size(self) -> int:
        size = self.number("maxresults")
        if size is not None and not 1 <= size <= limits.PAGE_SIZE_MAX:
            raise InvalidField(
                f"maxresults must be between 1 and {limits.PAGE_SIZE_MAX}, got {size}", field="maxresults"
            )
        return size or limits.PAGE_SIZE_MAX

    def position(self) -> str:
        """Return the previous page's last item, from the ``$skiptoken`` parameter; "" for the first page."""
        try:
            position = decode(self.parameter(_SKIP_TOKEN)[:_SKIP_TOKEN_LENGTH_MAX]).decode()
        except (InvalidFile, UnicodeDecodeError):
            raise InvalidField(
                f"{_SKIP_TOKEN} must come from the nextLink of a previous response", field=_SKIP_TOKEN
            ) from None
        return "" if position == FIRST_PAGE else position

    def page(self, path: str, items: Sequence[Mapping[str, Any]], last: str) -> Response:
        """Build one page of a list. The next page starts after ``last``, which is "" on the final page.

        The ``nextLink`` has the same query parameters as this request.
        """
        if not last:
            return Response({"value": items, "nextLink": None} if self.call.vault else {"value": items})
        query = self.http.parameters
        copied = {
            quote(name, "$"): quote(value) for name, value in query if name.lower() not in _PAGING_PARAMETERS
        }
        more = {_SKIP_TOKEN: encode(last.encode()), **copied}
        return Response({"value": items, "nextLink": self.url(path, **more)})

    def fields(self, schema: request_schema.Schema | None = None) -> JsonFields:
        """Parse the request body as a JSON object whose field names are case-insensitive.

        Args:
            schema: The body's known fields. Required if the body can contain a security restriction, such as
                an expiry date or a list of allowed operations.

        Raises:
            InvalidField: The body is not a JSON object, repeats a field or has a security restriction that
                would be ignored because it is unsupported, misplaced or misspelled.
        """
        body = self.body()
        return JsonFields(spelling.normalize(request_schema.checked(body, schema) if schema else body))

    def body(self) -> dict[str, Any]:
        """Parse the request body as a JSON object, keeping its field names exactly as they were sent.

        Route handlers should use :meth:`fields` instead, which ignores the letter case of field names.
        """
        try:
            value = load_json(self.http.body.removeprefix(_BYTE_ORDER_MARK), orjson.loads, "")
        except ValueError:
            raise InvalidField("the request body must be valid JSON", field="") from None
        if not isinstance(value, dict):
            raise InvalidField("the request body must be a JSON object", field="")
        return value


def requires_api_version(route_path: str, *, in_vault: bool) -> bool:
    if route_path.startswith(OWN_ROUTES):
        return False
    return in_vault or not route_path.startswith(_API_VERSION_OPTIONAL)


@lru_cache(maxsize=64)
def _is_version(text: str) -> bool:
    return API_VERSION.fullmatch(text) is not None


@lru_cache(maxsize=64)
def _origin(host: str) -> str:
    if not HOST.fullmatch(host):
        raise InvalidField(
            "the Host header must be a host name or IP address with an optional port", field="Host"
        )
    return f"https://{host}"


@dataclass(frozen=True, slots=True)
class Route:
    """Maps an HTTP method and a path template, such as ``/keys/<name>``, to an operation and its handler."""

    method: str
    path: str
    operation: str
    """The key of this operation in the operations table."""
    handle: Callable[[RestCall], Response]
    get_changes_state: bool = False
    """Whether this is a GET with a side effect, which HEAD must not trigger."""
