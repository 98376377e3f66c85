"""A request is rejected or reported if a field that the OpenAPI document requires is absent or null."""

from __future__ import annotations

import contextlib
import json

import pytest

from hsm_pool.client import tokens
from hsm_pool.common.azure import development_authority
from hsm_pool.partition.api.rest.server import all_routes, all_vault_routes
from hsm_pool.tools.openapi.document import StubServices, openapi_document
from security_domain.encoding import encode
from tests.integration.rest.rejected_requests.cases import (
    ABSENT,
    CASES,
    DOWNLOAD,
    UPLOAD,
    Context,
    RouteKey,
    Valid,
    new_name,
    replaced,
    route_id,
    send,
)
from tests.support.released_keys import JWK
from tests.support.rest_client import download_body
from tests.support.rest_session import RestSession

pytestmark = pytest.mark.slow

DOCUMENT = openapi_document()
WITH_DEFAULTS = RouteKey(False, "PATCH", "/ekm")
ON_ANY_DATA = ("/sign", "/verify", "/encrypt", "/wrapkey")
"""These operations could succeed with empty data."""
RULE = {"authority": development_authority.NAME, "allOf": [{"claim": "a", "equals": "b"}]}
POLICY = {"data": encode(json.dumps({"version": "1.0.0", "anyOf": [RULE]}).encode())}
DATA = encode(bytes(32))


def required_paths(schema, prefix=()):
    if "$ref" in schema:
        schema = DOCUMENT["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    yield from ((*prefix, name) for name in schema.get("required", ()))
    for name, inner in schema.get("properties", {}).items():
        yield from required_paths(inner, (*prefix, name))
    if "items" in schema:
        yield from required_paths(schema["items"], (*prefix, 0))


def required_by_route():
    for in_vault, routes in ((False, all_routes), (True, all_vault_routes)):
        for route in routes(StubServices()):
            operations = DOCUMENT["paths"][route.path.replace("<", "{").replace(">", "}")]
            body = operations[route.method.lower()].get("requestBody")
            if body and (paths := list(required_paths(body["content"]["application/json"]["schema"]))):
                yield RouteKey(in_vault, route.method, route.path), paths


REQUIRED = dict(required_by_route())


def key_operation(context, pool):
    """Return a valid request for a route that stores nothing. RSA accepts the most input."""
    operation = context.route.path.rpartition("/")[2]
    if operation == "rng":
        return Valid(body={"count": 1})
    key = {"kty": "RSA-HSM"}
    if operation == "release":
        key |= {"attributes": {"exportable": True}, "release_policy": POLICY}
    if operation.startswith("secure"):
        key |= {"key_ops": ["secureWrapKey", "secureUnwrapKey"], "release_policy": POLICY}
    name = new_name()
    version = context.ok("POST", f"/keys/{name}/create", key)["key"]["kid"].rpartition("/")[2]
    body = {"alg": "RS256" if operation in {"sign", "verify"} else "RSA-OAEP-256", "value": DATA}
    inverses = {
        "verify": "sign",
        "decrypt": "encrypt",
        "unwrapkey": "wrapkey",
        "secureunwrapkey": "securewrapkey",
    }
    if operation in inverses:
        body["value"] = context.ok("POST", f"/keys/{name}/{inverses[operation]}", body)["value"]
    if operation == "verify":
        body["digest"] = DATA
    if ("target",) in REQUIRED[context.route]:
        body["target"] = tokens.development_attestation(pool.connection, {"a": "b"}, [JWK])[
            "attestation_token"
        ]
    return Valid({"name": name, "version": version}, body)


def with_field(body, path):
    """Add the optional object that has this required field, if the valid request lacks it."""
    if path == ("release_policy", "data"):
        return {"release_policy": POLICY | {"immutable": True}, **body}  # an empty object counts as absent
    if path == ("attributes", "external_key", "id"):
        return {"attributes": {"external_key": {"id": "one"}}}
    return body


def is_rejected(route, path, reply):
    if path == ("target",):  # like any other invalid attestation token
        return reply.status == 403
    if route.path.endswith(ON_ANY_DATA) and path != ("alg",):
        return reply.status == 400 and f"{path[0]}: must be set" in reply.value["error"]["message"]
    return reply.status == 400


def check(context, create_request):
    problems = []
    valid = create_request()
    for path in REQUIRED[context.route]:
        for value in (ABSENT, None):
            reply = send(context, Valid(valid.names, replaced(with_field(valid.body, path), path, value)))
            if not is_rejected(context.route, path, reply):
                problems.append(f"{path}: {reply.status} {reply.value!s:.170}")
                valid = create_request()
    assert not problems, "\n".join(problems)
    return valid


@pytest.mark.usefixtures("state")
@pytest.mark.sampled(count=15, others="full")
@pytest.mark.parametrize(
    "route", [each for each in REQUIRED if each not in {DOWNLOAD, UPLOAD, WITH_DEFAULTS}], ids=route_id
)
def test_a_required_field_is_required(route, pool, session):
    context = Context(session, route)
    valid = check(context, lambda: CASES[route](context) if route in CASES else key_operation(context, pool))
    assert send(context, valid).status < 300


@pytest.mark.parametrize("value", [ABSENT, None], ids=["absent", "null"])
@pytest.mark.parametrize("path", REQUIRED[WITH_DEFAULTS], ids=".".join)
def test_a_default_that_programs_can_rely_on_is_a_finding(pool, session, path, value):
    context = Context(session, WITH_DEFAULTS)
    body = CASES[WITH_DEFAULTS](context).body
    with pool.client("administrator") as administrator:
        administrator.clear_compat_findings()
        assert send(context, Valid(body=replaced(body, path, value))).value[path[0]] == body[path[0]]
        (finding,) = [each for each in administrator.compat_findings() if each.rule == "required-fields"]
    assert path[0] in finding.message


def test_the_fields_of_a_download_or_upload_are_required(make_api_pool, officers):
    with contextlib.closing(RestSession(make_api_pool(), "administrator")) as administrator:
        check(Context(administrator, DOWNLOAD), lambda: Valid(body=download_body(officers, 2)))
        administrator.ok("GET", UPLOAD.path)
        check(Context(administrator, UPLOAD), lambda: Valid(body={"value": "{}"}))


@pytest.mark.parametrize(("operation", "inverse"), [("encrypt", "decrypt"), ("wrapkey", "unwrapkey")])
def test_an_explicit_empty_value_round_trips(session, operation, inverse):
    key = f"/keys/{new_name()}"
    session.ok("POST", f"{key}/create", {"kty": "RSA-HSM"})
    body = {"alg": "RSA-OAEP-256", "value": ""}
    body["value"] = session.ok("POST", f"{key}/{operation}", body)["value"]
    assert session.ok("POST", f"{key}/{inverse}", body)["value"] == ""
