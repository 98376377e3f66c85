"""Validates the REST responses that tests receive against the OpenAPI document."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import cache
from typing import Any, cast

from hsm_pool.common.network.router import NoSuchMethod, NoSuchPath, Router
from hsm_pool.partition.api.http.messages import HttpRequest
from hsm_pool.partition.api.rest.server import all_routes, all_vault_routes
from hsm_pool.partition.services.registry import Services
from hsm_pool.tools.openapi.document import StubServices, openapi_document


def check_response(method: str, target: str, status: int, value: Any, *, in_vault: bool = False) -> None:
    """Fail if the document does not describe a response; ``value`` is its JSON, or None without a body.

    Without jsonschema-rs, which comes with ``scripts/setup object-store``, only the status is compared.
    """
    if target.startswith("/_mhsm/"):  # the document describes only Azure's API
        return
    router, document = _described(in_vault)
    error_response = document["components"]["responses"]["Refusal"]
    try:
        route, _ = router.find(method, HttpRequest(method, target).parts)
    except (NoSuchMethod, NoSuchPath):
        response = error_response
    else:
        path = route.path.replace("<", "{").replace(">", "}")
        responses = document["paths"][path][method.lower()]["responses"]
        assert str(status) in responses, f"{method} {path} does not document status {status}: {value}"
        response = error_response if "$ref" in responses[str(status)] else responses[str(status)]
    assert ("content" in response) == (value is not None), value
    if value is not None:
        _validator(json.dumps(response["content"]["application/json"]["schema"]))(value)


@cache
def _described(in_vault: bool = False) -> tuple[Router[Any], dict[str, Any]]:
    routes = all_vault_routes if in_vault else all_routes
    return Router(routes(cast("Services", StubServices()))), openapi_document()


@cache
def _validator(schema: str) -> Callable[[Any], None]:
    try:
        import jsonschema_rs
    except ImportError:
        return lambda _: None
    components = _described()[1]["components"]
    return jsonschema_rs.validator_for({**json.loads(schema), "components": components}).validate
