"""Corrupt each part of a valid request in turn: a 4xx must leave the state unchanged, and none is a 5xx."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Iterator, Sequence
from typing import Any, cast

import pytest

from hsm_pool.common.azure.backup_job import BackupJob
from hsm_pool.partition.api.rest.resource_routes import ResourceRoutes
from hsm_pool.partition.api.rest.server import all_routes, all_vault_routes
from hsm_pool.partition.core.model import VaultRecord
from hsm_pool.partition.services.registry import Services
from hsm_pool.tools.openapi.document import StubServices
from tests.integration.rest.rejected_requests.cases import (
    CASES,
    EKM_HOST,
    VAULT,
    Case,
    Context,
    RouteKey,
    Valid,
    paths,
    route_id,
    send,
)
from tests.support.rest_client import Reply, RestClient, download_body, upload_body
from tests.support.rest_session import RestSession
from tests.support.role_tables import GUIDS

pytestmark = pytest.mark.slow

READ_ONLY_OPERATIONS = {
    *("Encrypt", "Decrypt", "Sign", "Verify", "WrapKey", "UnwrapKey", "SecureWrapKey", "SecureUnwrapKey"),
    *("GetRandomBytes", "ReleaseKey", "BackupKey", "BackupSecret", "BackupCertificate"),
    *("CheckEkmConnection", "ListVaults", "DeleteChildResource", "GetDeploymentSecret"),
}
"""Operations behind a POST or PUT that store nothing."""
DOWNLOAD = RouteKey(False, "POST", "/securitydomain/download")
UPLOAD = RouteKey(False, "POST", "/securitydomain/upload")
ABSENT = object()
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


def replaced(body: Any, path: tuple[Any, ...], value: Any) -> Any:
    parent = result = copy.deepcopy(body)
    for name in path[:-1]:
        parent = parent[name]
    if value is ABSENT:
        del parent[path[-1]]
    else:
        parent[path[-1]] = value
    return result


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


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    active = make_api_pool(external_key_manager=EKM_HOST)
    active.activate(officers, 2)
    return active


@pytest.fixture(scope="module")
def session(pool) -> Iterator[RestSession]:
    with contextlib.closing(RestSession(pool, "owner")) as owner:
        with pool.client("administrator") as administrator:
            administrator.create_vault(VAULT, administrators=[owner.principal])
            for role in ("Administrator", "Crypto Officer", "Crypto User"):
                administrator.create_role_assignment(owner.principal, GUIDS[role], "/")
        yield owner


@pytest.fixture(scope="module")
def stranger(pool) -> Iterator[RestSession]:
    with contextlib.closing(RestSession(pool, "stranger")) as caller:
        yield caller


@pytest.fixture
def state(pool, monkeypatch) -> Callable[[], Any]:
    """Return a function for the replicated records and the backup jobs that were started."""
    jobs: list[bytes] = []

    def start_job(_: str, content: bytes) -> tuple[BackupJob, bool]:
        jobs.append(content)
        return BackupJob("0" * 32, "InProgress", 0, None, "", "", ""), False

    def records() -> dict[Any, Any]:
        """Leave out purged vaults, which a background job removes."""
        found = pool.records().items()
        return {name: one for name, one in found if not (isinstance(one, VaultRecord) and one.purging)}

    monkeypatch.setattr(pool.servers[0].services.backup_jobs, "_request", start_job)
    return lambda: (records(), len(jobs))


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


@pytest.mark.parametrize("route", CASES, ids=route_id)
@pytest.mark.parametrize(
    "values",
    [pytest.param(quick_values, id="quick"), pytest.param(all_values, id="all", marks=pytest.mark.full)],
)
def test_a_rejected_request_changes_nothing(route, values, session, stranger, state):
    check_route(Context(session, route), CASES[route], state, values, stranger)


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
