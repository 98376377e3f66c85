"""Request and response types for the simulated Azure APIs. They do not depend on the HTTP server."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl, unquote

from hsm_pool.common.network.request_bounds import load_json
from hsm_pool.errors import InvalidField


@dataclass(frozen=True)
class Request:
    method: str
    target: str = field(repr=False)
    """The request path with its query string."""
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The request headers, keyed by lowercase name."""
    body: bytes = field(default=b"", repr=False)

    @cached_property
    def parts(self) -> list[str]:
        """The decoded, non-empty segments of the path."""
        return [unquote(part) for part in self.target.partition("?")[0].split("/") if part]

    @cached_property
    def query(self) -> dict[str, str]:
        """The query parameters, by lower-case name."""
        return {name.lower(): value for name, value in parse_qsl(self.target.partition("?")[2])}

    def json(self) -> dict[str, Any]:
        """Return the JSON object in the body, or raise InvalidField."""
        try:
            value = load_json(self.body, json.loads, "")
        except (ValueError, RecursionError):
            value = None
        if not isinstance(value, dict):
            raise InvalidField("the request body must be a JSON object", field="")
        return value


@dataclass(frozen=True, slots=True)
class Response:
    status: int
    value: Mapping[str, Any] | None = field(default=None, repr=False)
    headers: Mapping[str, str] = field(default_factory=dict)
    xml: str = field(default="", repr=False)
    """The body of a response that has no JSON value."""

    @property
    def is_success(self) -> bool:
        return self.status < HTTPStatus.BAD_REQUEST

    @property
    def error_code(self) -> str:
        """The code of an error response, or ""."""
        return "" if self.is_success else str((self.value or {}).get("error", {}).get("code", ""))

    def result(self) -> dict[str, Any]:
        """Return the body of a successful response, or raise ApiError."""
        if not self.is_success:
            message = (self.value or {}).get("error", {}).get("message", "")
            raise ApiError(self.status, self.error_code, message, self.headers)
        return dict(self.value or {})


class ApiError(Exception):
    """An error in the format of Resource Manager and Graph. ``fields`` are added to its error object."""

    def __init__(
        self,
        status: int,
        code: str,
        message: str,
        headers: Mapping[str, str] | None = None,
        *,
        fields: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.document = {"code": code, "message": message, **(fields or {})}
        self.response = Response(status, {"error": self.document}, headers or {})
