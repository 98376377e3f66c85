"""Builds the OpenAPI document from the definitions of the REST routes and their operations.

For each route, it lists the path, the parameters, the required permissions and the possible errors.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from http import HTTPStatus
from typing import Any, Final, cast

from hsm_pool import __version__, limits
from hsm_pool.common.guids import GUID
from hsm_pool.partition.api.rest.call import API_VERSION, Response, RestCall, Route, requires_api_version
from hsm_pool.partition.api.rest.certificate_routes import CertificateRoutes
from hsm_pool.partition.api.rest.secret_routes import SecretRoutes
from hsm_pool.partition.api.rest.server import all_routes
from hsm_pool.partition.services.admin.pool_settings import THROUGH_ARM
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Load, Rule
from hsm_pool.partition.services.registry import Services
from hsm_pool.tools.openapi import vaults
from hsm_pool.tools.openapi.exchanges import EXCHANGES, Exchange
from hsm_pool.tools.openapi.schemas import COMPONENTS, Schema, flag, number, one_of, ref, text

_SEGMENT: Final = re.compile("<([^<>]*)>")
_PARAMETERS: Final[Mapping[str, Schema]] = {
    "name": text("Name of the object", pattern=f"^[0-9a-zA-Z-]{{1,{limits.KEY_ID_LENGTH_MAX}}}$"),
    "version": text("Version of the object", pattern="^[0-9a-fA-F]{32}$"),
    "id": text("Id of a role definition or assignment", pattern=f"^{GUID.pattern}$"),
    "endpoint": text("Name of a private endpoint", pattern="^[0-9a-zA-Z-]{1,24}$"),
    "job": text("Id of a job", pattern="^[0-9a-f]{32}$"),
    "setting": one_of("Name of a setting", [THROUGH_ARM]),
    "api-version": text("Version of the interface", pattern=f"^({API_VERSION.pattern})$", examples=["7.5"]),
    "maxresults": number("Maximum number of items per page", minimum=1, maximum=limits.PAGE_SIZE_MAX),
    "$skiptoken": text("Continuation token from nextLink"),
    "$filter": text("atScope(), or principalId eq 'ID'", examples=["atScope()"]),
    "outContentType": text("application/x-pem-file converts a certificate's secret from PFX to PEM"),
    "includePending": flag("Whether to list certificates that are not issued yet"),
    "request_id": text("Id of the certificate operation"),
    "generation": number("Generation of the downloaded security domain", minimum=0),
}
_COMMON_ERRORS: Final = (
    HTTPStatus.BAD_REQUEST,
    HTTPStatus.UNAUTHORIZED,
    HTTPStatus.FORBIDDEN,
    HTTPStatus.LENGTH_REQUIRED,
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    HTTPStatus.UNSUPPORTED_MEDIA_TYPE,
    HTTPStatus.TOO_MANY_REQUESTS,
    HTTPStatus.SERVICE_UNAVAILABLE,
)
_VAULT_SERVER: Final = {
    "url": "{vaultUrl}",
    "description": "The URL of a vault",
    "variables": {"vaultUrl": {"default": "https://NAME.vault.localhost:PORT"}},
}
_JSON: Final = "application/json"
_POLLED: Final = {"azure-asyncoperation": {"description": "URL of the status", "schema": {"type": "string"}}}


class StubServices:
    """Stands in for a partition's services. The generator lists the routes, but never calls a handler."""

    def __getattr__(self, name: str) -> StubServices:
        return self


def openapi_document() -> dict[str, Any]:
    """Return the OpenAPI document for the Managed HSM, and for the secrets and certificates of a vault.

    Raises:
        KeyError: A route has no description.
    """
    services = cast("Services", StubServices())
    vault_routes = [*SecretRoutes(services).routes(), *CertificateRoutes(services).routes()]
    paths = _paths(all_routes(services), EXCHANGES) | _paths(
        vault_routes, vaults.EXCHANGES, servers=[_VAULT_SERVER]
    )
    error_response = {"description": "The request failed", "content": {_JSON: {"schema": ref("Error")}}}
    return {
        "openapi": "3.1.0",
        "info": {"title": "Managed HSM pool", "version": __version__},
        "servers": [{"url": "/", "description": "AZURE_KEYVAULT_URL of mhsm env"}],
        "paths": paths,
        "components": {
            "schemas": {**COMPONENTS, **vaults.COMPONENTS},
            "responses": {"Refusal": error_response},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer", "bearerFormat": "JWT"}},
        },
    }


def _paths(
    routes: Iterable[Route], exchanges: Mapping[str, Exchange], **more: Any
) -> dict[str, dict[str, Any]]:
    """Describe the operations of each path. ``more`` are further fields of every operation."""
    paths: dict[str, dict[str, Any]] = {}
    described: dict[Callable[[RestCall], Response], Exchange] = {}
    first_paths: dict[str, str] = {}
    for route in routes:
        if route.handle not in described:
            described[route.handle] = exchanges[f"{route.method} {route.path}"]
        first = first_paths.setdefault(route.operation, route.path)
        operation = _operation(route, described[route.handle], first) | more
        paths.setdefault(_SEGMENT.sub(r"{\1}", route.path), {})[route.method.lower()] = operation
    return paths


def _operation(route: Route, exchange: Exchange, first_path: str) -> dict[str, Any]:
    rule = OPERATIONS[route.operation]
    names = _SEGMENT.findall(route.path)
    operation: dict[str, Any] = {
        "operationId": _operation_id(route, first_path),
        "summary": exchange.summary,
        "tags": [route.operation.split(".")[1]],
        # The data actions that the caller's roles must allow.
        "security": [{"token": [action.full_name for action in rule.actions]}],
        "parameters": [
            *(_parameter(name, "path", required=True) for name in names),
            _parameter("api-version", "query", required=requires_api_version(route.path, in_vault=False)),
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
        operation["requestBody"] = {"required": True, "content": content}
    return operation


def _operation_id(route: Route, first_path: str) -> str:
    """Return a unique operationId: the operation's name, and the path segments that ``first_path`` lacks.

    Several routes can share one operation. ``first_path`` is the path of the first of them.
    """
    more = [part for part in route.path.split("/") if part not in first_path.split("/")]
    words = re.findall("[A-Za-z]+", " ".join(more))
    return route.operation.rpartition("/")[2] + "".join(word[0].upper() + word[1:] for word in words)


def _parameter(name: str, location: str, *, required: bool) -> dict[str, Any]:
    return {"name": name, "in": location, "required": required, "schema": _PARAMETERS[name]}


def _response(exchange: Exchange) -> dict[str, Any]:
    response: dict[str, Any] = {"description": HTTPStatus(exchange.status).phrase}
    if exchange.response is not None:
        response["content"] = {_JSON: {"schema": exchange.response}}
    if exchange.polled:
        response["headers"] = _POLLED
    return response


def _error_statuses(rule: Rule, *, named: bool) -> list[HTTPStatus]:
    """Return the HTTP error statuses to document for an operation.

    These are the statuses common to all operations, plus 404 if the operation addresses a resource that may
    not exist (``named``), and 409 if it changes state or starts a job.
    """
    statuses = [*_COMMON_ERRORS]
    if named:
        statuses.append(HTTPStatus.NOT_FOUND)
    if rule.load is Load.MUTATION or rule.audit_name in {"BeginBackup", "BeginRestore"}:
        statuses.append(HTTPStatus.CONFLICT)
    return sorted(statuses)
