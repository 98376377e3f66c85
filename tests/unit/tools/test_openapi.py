"""The OpenAPI document describes exactly the fields that the routes read (G8)."""

from __future__ import annotations

import json
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from hsm_pool.common.json_fields import JsonFields
from hsm_pool.partition.api.http.messages import HttpRequest
from hsm_pool.partition.api.rest.call import RestCall, Route
from hsm_pool.partition.api.rest.server import all_routes, all_vault_routes
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.registry import Services
from hsm_pool.tools.openapi import vaults
from hsm_pool.tools.openapi.document import openapi_document
from hsm_pool.tools.openapi.exchanges import EXCHANGES
from tests.support.core_commands import oid
from tests.support.openapi_validation import check_response

DOCUMENT = openapi_document()


class Reached(Exception):
    """Raised when a route has parsed its request and calls a service."""


class Reading:
    """Replaces all services: a route that calls one has finished reading its request."""

    def __getattr__(self, name: str) -> Reading:
        return self

    def __call__(self, *_: Any, **__: Any) -> Any:
        raise Reached


class Recorded(dict[str, Any]):
    """A JSON object that records which fields are read, whether or not they exist."""

    def __init__(self, value: dict[str, Any], path: str, asked: set[str]) -> None:
        super().__init__({name: recorded(one, f"{path}{name}.", asked) for name, one in value.items()})
        self._place, self._asked = path, asked

    def get(self, name: str, default: Any = None) -> Any:
        self._asked.add(self._place + name)
        return super().get(name, default)

    def __getitem__(self, name: str) -> Any:
        self._asked.add(self._place + name)
        return super().__getitem__(name)

    def __contains__(self, name: object) -> bool:
        self._asked.add(f"{self._place}{name}")
        return super().__contains__(name)


def recorded(value: Any, path: str, asked: set[str]) -> Any:
    if isinstance(value, list):
        return [recorded(one, path, asked) for one in value]
    return Recorded(value, path, asked) if isinstance(value, dict) else value


def described(schema: dict[str, Any], path: str = "") -> Iterator[str]:
    """Yield the fields of a schema, including nested ones; * matches any name."""
    if "$ref" in schema:
        schema = DOCUMENT["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    if "items" in schema:
        yield from described(schema["items"], path)
    if isinstance(schema.get("additionalProperties"), dict):
        yield f"{path}*"
    for name, member in schema.get("properties", {}).items():
        yield path + name
        yield from described(member, f"{path}{name}.")


def read(route: Route, query: dict[str, str], body: Any) -> set[str]:
    """Run a route until it calls a service; return the names of the fields that it read."""
    asked: set[str] = set()

    class Recording(RestCall):
        def body(self) -> dict[str, Any]:
            return dict(body)

        def fields(self, schema: Any = None) -> JsonFields:
            return JsonFields(recorded(super().fields(schema).value, "", asked))

    request = SimpleNamespace(
        query=Recorded(query, "?", asked),
        headers={"host": "localhost", "authorization": "Bearer TOKEN"},
        address="127.0.0.1",
        parts=[part for part in route.path.split("/") if part],
    )
    call = SimpleNamespace(
        vault="", select_object=lambda name, version, **_: ObjectReference(oid(name), version)
    )
    names = dict.fromkeys(("name", "version", "job", "setting", "endpoint"), "a")
    names["id"] = "00000000-0000-0000-0000-000000000001"
    with pytest.raises(Reached):
        route.handle(Recording(cast("HttpRequest", request), cast("Call", call), names))
    return asked


ROUTES = {
    f"{route.method} {route.path}": route
    for routes in (all_routes, all_vault_routes)
    for route in routes(cast("Services", Reading()))
}


def test_every_description_is_that_of_a_route() -> None:
    """Conversely, a route without a description makes document generation fail."""
    assert {*EXCHANGES, *vaults.EXCHANGES} <= set(ROUTES)


@pytest.mark.parametrize("route", EXCHANGES)
def test_a_route_reads_what_is_described_and_nothing_else(route: str) -> None:
    """The examples are requests that get as far as the service."""
    exchange = EXCHANGES[route]
    members = set(described(exchange.request)) if exchange.request else set()
    members |= {f"?{name}" for name in (*exchange.query, "api-version")}
    asked = set()
    for version in ("7.5", "2026-05-01-preview"):  # the second one has the fields of ML-DSA
        for body in exchange.examples or ({},):
            asked |= read(ROUTES[route], {"api-version": version}, body)
    any_name = {name for name in asked if f"{name.rpartition('.')[0]}.*" in members}
    assert asked - any_name == {name for name in members if not name.endswith("*")}


@pytest.mark.parametrize("route", [name for name, exchange in vaults.EXCHANGES.items() if exchange.request])
def test_a_vault_route_reads_only_declared_fields(route: str) -> None:
    """It may read fewer, because the service parses policies and issuers."""
    exchange = vaults.EXCHANGES[route]
    assert exchange.request
    asked = set().union(*(read(ROUTES[route], {"api-version": "7.5"}, body) for body in exchange.examples))
    rejected = {"policy"} if route.endswith("/merge") else set()
    names = {name for name in asked if not name.startswith(("?", "tags."))}
    assert names <= {*described(exchange.request), *rejected}


def test_each_operation_has_a_name_of_its_own() -> None:
    operations = [one for path in DOCUMENT["paths"].values() for one in path.values()]
    names = {one["operationId"] for one in operations}
    assert len(names) == len(operations) == len(ROUTES)
    assert json.loads(json.dumps(DOCUMENT)) == DOCUMENT


@pytest.mark.needs("object-store")
def test_an_undescribed_response_is_detected() -> None:
    """Tests with a pool rely on this check for every response."""
    error = {"error": {"code": "KeyNotFound", "message": "there is none"}}
    check_response("GET", "/keys/a?api-version=7.5", 404, error)
    check_response("GET", "/nothing", 404, error)
    for status, value in ((418, error), (404, None), (200, None)):
        with pytest.raises(AssertionError):
            check_response("GET", "/keys/a", status, value)
    jsonschema_rs = pytest.importorskip("jsonschema_rs", reason="scripts/setup object-store was not run")
    for method, path, status, wrong in (
        ("GET", "/keys/a", 404, {"error": {"code": "KeyNotFound"}}),
        ("GET", "/settings", 200, {"settings": [{"name": "a", "type": "boolean", "value": True}]}),
        ("POST", "/rng", 200, {"value": "AA", "more": 1}),
    ):
        with pytest.raises(jsonschema_rs.ValidationError):
            check_response(method, path, status, wrong)


@pytest.mark.parametrize("path", ["/secrets/{name}", "/certificates/{name}"])
def test_tag_values_are_described_as_strings(path: str) -> None:
    body = DOCUMENT["paths"][path]["patch"]["requestBody"]["content"]["application/json"]["schema"]
    assert body["properties"]["tags"]["additionalProperties"]["type"] == "string"
