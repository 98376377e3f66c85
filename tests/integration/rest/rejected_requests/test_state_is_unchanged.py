"""Corrupt each part of a valid request in turn: a 4xx must leave the state unchanged, and none is a 5xx."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, cast

import pytest

from hsm_pool.partition.api.rest.resource_routes import ResourceRoutes
from hsm_pool.partition.api.rest.server import all_routes, all_vault_routes
from hsm_pool.partition.services.registry import Services
from hsm_pool.tools.openapi.document import StubServices
from tests.integration.rest.rejected_requests.cases import (
    ABSENT,
    CASES,
    DOWNLOAD,
    UPLOAD,
    Case,
    Context,
    RouteKey,
    Valid,
    paths,
    replaced,
    route_id,
    send,
)
from tests.support.rest_client import Reply, RestClient, download_body, upload_body
from tests.support.rest_session import RestSession

pytestmark = pytest.mark.slow

READ_ONLY_OPERATIONS = {
    *("Encrypt", "Decrypt", "Sign", "Verify", "WrapKey", "UnwrapKey", "SecureWrapKey", "SecureUnwrapKey"),
    *("GetRandomBytes", "ReleaseKey", "BackupKey", "BackupSecret", "BackupCertificate"),
    *("CheckEkmConnection", "ListVaults", "DeleteChildResource", "GetDeploymentSecret"),
}
"""Operations behind a POST or PUT that store nothing."""
Send = Callable[[Context, Valid], Reply]


def quick_values(value: Any) -> Sequence[Any]:
    """Return a value of another type, and one of the same type that is out of range."""
    if isinstance(value, str):
        return 5, "? " * 1100
    if isinstance(value, int) and not isinstance(value, bool):
        return "5", 10**15
    return ("?",)


def all_values(_: Any) -> Sequence[Any]:
    return (
        ABSENT,
        None,
        True,
        -1,
        0,
        10**15,
        1.5,
        "",
        "?",
        "\u202e\n",
        "? " * 1100,
        [],
        ["?"],
        [{}],
        {},
        {"?": 5},
    )


def corruptions(
    route: RouteKey, example: Valid, values: Callable[[Any], Sequence[Any]], stranger: RestSession
) -> Iterator[tuple[str, Send]]:
    """Yield a description and a function that sends a valid request with one thing wrong."""
    yield "api-version", lambda context, valid: send(context, valid, version="0")
    yield "Host", lambda context, valid: send(context, valid, host="not a host")
    yield "a caller without a role", lambda context, valid: send(context, valid, stranger)
    for name in (name for name in example.names if f"<{name}>" in route.path):
        for text in ("no%20name", "f" * 32):
            yield (
                f"<{name}> = {text}",
                lambda context, valid, new={name: text}: send(context, Valid(valid.names | new, valid.body)),
            )
    if example.body is not None:
        yield "truncated JSON", lambda context, valid: send(context, Valid(valid.names, b'{"a":'))
    for path, original in paths(example.body):
        for value in values(original):
            yield (
                f"{'.'.join(map(str, path))} = {value!r:.20}",
                lambda context, valid, path=path, value=value: send(
                    context, Valid(valid.names, replaced(valid.body, path, value))
                ),
            )


def check_route(
    context: Context,
    case: Case,
    state: Callable[[], Any],
    values: Callable[[Any], Sequence[Any]],
    stranger: RestSession,
) -> None:
    valid = case(context)
    before = state()
    for description, send_corrupted in corruptions(context.route, valid, values, stranger):
        reply = send_corrupted(context, valid)
        assert reply.status < 500, (description, reply.value)
        if reply.status >= 400:
            assert state() == before, f"{description}: {reply.status}, but the state changed"
        else:
            valid = case(context)
            before = state()
    reply = send(context, valid)
    assert reply.status < 300, reply.value
    assert state() != before, "the valid request must change the state, or the comparisons prove nothing"


def test_every_mutating_route_has_a_case():
    services = cast("Services", StubServices())
    tables = {
        False: [*all_routes(services), *ResourceRoutes(services).routes()],
        True: all_vault_routes(services),
    }
    mutating = {
        RouteKey(in_vault, route.method, route.path)
        for in_vault, routes in tables.items()
        for route in routes
        if route.method != "GET" and route.operation.rpartition("/")[2] not in READ_ONLY_OPERATIONS
    }
    assert mutating == {*CASES, DOWNLOAD, UPLOAD}


@pytest.mark.sampled(count=20, others="full")
@pytest.mark.parametrize("route", CASES, ids=route_id)
def test_a_rejected_request_changes_nothing(route, session, stranger, state):
    check_route(Context(session, route), CASES[route], state, quick_values, stranger)


@pytest.mark.full
@pytest.mark.sampled(count=10)
@pytest.mark.parametrize("route", CASES, ids=route_id)
def test_a_request_with_any_kind_of_value_changes_nothing_if_it_is_rejected(route, session, stranger, state):
    check_route(Context(session, route), CASES[route], state, all_values, stranger)


def test_a_rejected_download_or_upload_changes_nothing(make_api_pool, officers):
    """These routes need pools without a security domain, and the upload needs the downloaded file."""

    def check(pool: Any, route: RouteKey, body: dict[str, Any]) -> RestClient:
        def state() -> tuple[Any, Any]:
            ceremony = pool.servers[0].services.security_domain.current()
            return pool.servers[0].partition.activation.stored_header(), ceremony and ceremony.attempt_id

        with (
            contextlib.closing(RestSession(pool, "administrator")) as session,
            contextlib.closing(RestSession(pool, "stranger")) as stranger,
        ):
            check_route(Context(session, route), lambda _: Valid(body=body), state, quick_values, stranger)
        return RestClient(pool)

    body = download_body(officers, 2)
    for certificate in body["certificates"]:
        del certificate["kty"], certificate["alg"], certificate["x5t#S256"]
    client = check(make_api_pool(), DOWNLOAD, body)
    domain = client.call("POST", DOWNLOAD.path, body).value["value"]
    new = make_api_pool()
    check(new, UPLOAD, upload_body(RestClient(new).call("GET", UPLOAD.path), domain, officers[:2]))
