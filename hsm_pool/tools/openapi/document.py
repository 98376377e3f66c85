"""Builds the OpenAPI document from the definitions of the REST routes and their operations.

For each route, it lists the path, the parameters, the required permissions and the possible errors.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from http import HTTPStatus
from importlib import metadata
from typing import Any, Final, cast

from hsm_pool import limits
from hsm_pool.common.guids import GUID
from hsm_pool.partition.api.rest.call import API_VERSION, API_VERSION_OPTIONAL, Response, RestCall, Route
from hsm_pool.partition.api.rest.server import all_routes
from hsm_pool.partition.services.admin.pool_settings import THROUGH_ARM
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Load, Rule
from hsm_pool.partition.services.registry import Services
from hsm_pool.tools.openapi.exchanges import EXCHANGES, Exchange
from hsm_pool.tools.openapi.schemas import COMPONENTS, Schema, number, one_of, ref, text

_SEGMENT: Final = re.compile("<([^<>]*)>")
_PARAMETERS: Final[Mapping[str, Schema]] = {
    "name": text("Name of a key", pattern=f"^[0-9a-zA-Z-]{{1,{limits.KEY_ID_LENGTH_MAX}}}$"),
    "version": text("Version of a key", pattern="^[0-9a-fA-F]{32}$"),
    "id": text("Id of a role definition or assignment", pattern=f"^{GUID.pattern}$"),
    "endpoint": text("Name of a private endpoint", pattern="^[0-9a-zA-Z-]{1,24}$"),
    "job": text("Id of a job", pattern="^[0-9a-f]{32}$"),
    "setting": one_of("Name of a setting", [THROUGH_ARM]),
    "api-version": text("Version of the interface", pattern=f"^({API_VERSION.pattern})$", examples=["7.5"]),
    "maxresults": number("Maximum number of items per page", minimum=1, maximum=limits.PAGE_SIZE_MAX),
    "$skiptoken": text("Continuation token from nextLink"),
    "$filter": text("atScope(), or principalId eq 'ID'", examples=["atScope()"]),
    "generation": number("Generation of the downloaded security domain", minimum=0),
}
_COMMON_ERRORS: Final = (
    HTTPStatus.BAD_REQUEST,
    HTTPStatus.UNAUTHORIZED,
    HTTPStatus.FORBIDDEN,
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    HTTPStatus.TOO_MANY_REQUESTS,
    HTTPStatus.SERVICE_UNAVAILABLE,
)
_JSON: Final = "application/json"
_POLLED: Final = {"azure-asyncoperation": {"description": "URL of the status", "schema": {"type": "string"}}}


class StubServices:
    """A placeholder for a partition's services, needed to construct the REST routes.

    The generator only lists the routes and never calls their handlers, so no real services are needed.
    """

    def __getattr__(self, name: str) -> StubServices:
        return self


def openapi_document() -> dict[str, Any]:
    """Return the OpenAPI document for the whole REST API.

    Raises:
        KeyError: A route has no description.
    """
    paths: dict[str, dict[str, Any]] = {}
    described: dict[Callable[[RestCall], Response], Exchange] = {}
    first_paths: dict[str, str] = {}
    for route in all_routes(cast("Services", StubServices())):
        if route.handle not in described:
            described[route.handle] = EXCHANGES[f"{route.method} {route.path}"]
        first = first_paths.setdefault(route.operation, route.path)
        found = _operation(route, described[route.handle], first)
        paths.setdefault(_SEGMENT.sub(r"{\1}", route.path), {})[route.method.lower()] = found
    error_response = {"description": "The request failed", "content": {_JSON: {"schema": ref("Error")}}}
    return {
        "openapi": "3.1.0",
        "info": {"title": "Managed HSM pool", "version": metadata.version("mhsm-pool-simulator")},
        "servers": [{"url": "/", "description": "AZURE_KEYVAULT_URL of mhsm env"}],
        "paths": paths,
        "components": {
            "schemas": COMPONENTS,
            "responses": {"Refusal": error_response},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"}},
        },
    }


def _operation(route: Route, exchange: Exchange, first_path: str) -> dict[str, Any]:
    rule = OPERATIONS[route.operation]
    names = _SEGMENT.findall(route.path)
    found: dict[str, Any] = {
        "operationId": _operation_id(route, first_path),
        "summary": exchange.summary,
        "tags": [route.operation.split(".")[1]],
        # The data actions that the caller's roles must allow.
        "security": [{"token": [action.full_name for action in rule.actions]}],
        "parameters": [
            *(_parameter(name, "path", required=True) for name in names),
            _parameter("api-version", "query", required=route.path not in API_VERSION_OPTIONAL),
            *(_parameter(name, "query", required=False) for name in exchange.query),
        ],
        "responses": {
            str(exchange.status): _response(exchange),
            **{
                str(status.value): {"$ref": "#/components/responses/Refusal"}
                for status in _error_statuses(rule, named=bool(names) or exchange.may_be_absent)
            },
        },
    }
    if exchange.request is not None:
        examples = {f"{number}": {"value": value} for number, value in enumerate(exchange.examples, start=1)}
        content = {_JSON: {"schema": exchange.request, "examples": examples}}
        found["requestBody"] = {"required": True, "content": content}
    return found


def _operation_id(route: Route, first_path: str) -> str:
    """Return a unique OpenAPI operationId for a route.

    Several routes can share one operation, so the operation's name alone is not unique. ``first_path`` is the
    path of the operation's first route. The ID is the operation's name, followed by the segments of this
    route's path that do not appear in ``first_path``.
    """
    more = [part for part in route.path.split("/") if part not in first_path.split("/")]
    words = re.findall("[A-Za-z]+", " ".join(more))
    return route.operation.rpartition("/")[2] + "".join(word[0].upper() + word[1:] for word in words)


def _parameter(name: str, location: str, *, required: bool) -> dict[str, Any]:
    return {"name": name, "in": location, "required": required, "schema": _PARAMETERS[name]}


def _response(exchange: Exchange) -> dict[str, Any]:
    found: dict[str, Any] = {"description": HTTPStatus(exchange.status).phrase}
    if exchange.response is not None:
        found["content"] = {_JSON: {"schema": exchange.response}}
    if exchange.polled:
        found["headers"] = _POLLED
    return found


def _error_statuses(rule: Rule, *, named: bool) -> list[HTTPStatus]:
    """Return the HTTP error statuses to document for an operation.

    These are the statuses common to all operations, plus 404 if the operation addresses a resource that may
    not exist (``named``), and 409 if it changes state.
    """
    found = [*_COMMON_ERRORS]
    if named:
        found.append(HTTPStatus.NOT_FOUND)
    if rule.load is Load.MUTATION:
        found.append(HTTPStatus.CONFLICT)
    return sorted(found)
