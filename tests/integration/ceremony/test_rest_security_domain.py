"""The security domain over REST on real pools: lost responses, kills and errors (G1, G4, G7, G8)."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import signal
import socket
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import seed as fixed_seed
from hypothesis import strategies as st

from hsm_pool import limits
from hsm_pool.errors import NotActivated
from hsm_pool.partition.audit import query
from mhsm.keys.v1 import keys_pb2
from tests.support.rest_client import (
    DOWNLOAD,
    IN_PROGRESS,
    SUCCESS,
    UPLOAD,
    Reply,
    RestClient,
    download_body,
    read_error_response,
    send,
    upload_body,
)
from tests.support.retries import report_retry
from tests.support.running_pool import RunningPool, TestOfficer, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

ROUTES = (
    ("POST", DOWNLOAD),
    ("GET", f"{DOWNLOAD}/pending"),
    ("GET", UPLOAD),
    ("POST", UPLOAD),
    ("GET", f"{UPLOAD}/pending"),
)
EC: dict[str, Any] = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}
INTERNALS = ("Traceback", "hsm_pool", "Error(", ".py", "httptools", "uvloop", "object has no", "expected")


@pytest.fixture(scope="module")
def new_pool(make_pool: Callable[..., RunningPool]) -> Iterator[RunningPool]:
    """An attended pool without a security domain, for tests that do not activate it."""
    pool = make_pool(attended=True)
    yield pool
    pool.down()


@pytest.fixture(scope="module")
def others(other_officers: list[TestOfficer]) -> list[TestOfficer]:
    """Three other officers."""
    return other_officers


def port_of(pool: RunningPool) -> int:
    return RestClient(pool).port


def refused(reply: Reply, status: int, code: str) -> None:
    """Check an error: Azure's format, the status, and no internal details."""
    assert (reply.status, reply.code) == (status, code), reply.value
    assert set(reply.value) == {"error"}
    assert set(reply.value["error"]) == {"code", "message"}
    assert not any(word in reply.value["error"]["message"] for word in INTERNALS), reply.value


def test_a_request_without_a_token_gets_a_bearer_challenge(new_pool: RunningPool) -> None:
    """Any method, path and body gets a 401 challenge; Azure's clients send no body at first."""
    connection, port = new_pool.connection, port_of(new_pool)
    assert connection.token_issuer
    authority = connection.token_issuer["issuer"]
    for method, path in (*ROUTES, ("GET", "/nothing"), ("PUT", "/"), ("DELETE", DOWNLOAD)):
        reply = send(port, connection.client_ca_file, method, path)
        refused(reply, 401, "Unauthorized")
        challenge = reply.headers["www-authenticate"]
        assert challenge.startswith(f'Bearer authorization="{authority}/')
        assert challenge.endswith('resource="https://managedhsm.azure.net"')
    for authorization in ("", "Bearer", "Bearer x", "Basic eDp5"):
        headers = {"Authorization": authorization}
        reply = send(port, connection.client_ca_file, "GET", DOWNLOAD, None, headers)
        refused(reply, 401, "Unauthorized")
        assert "www-authenticate" in reply.headers


def test_a_token_without_a_role_is_denied_on_every_route(new_pool: RunningPool) -> None:
    """A new pool has no roles yet: only its initial administrators may run ceremonies."""
    stranger = RestClient(new_pool, name="stranger")
    for method, path in ROUTES:
        refused(stranger.call(method, path, {} if method == "POST" else None), 403, "AccessDenied")


def test_an_invalid_request_is_rejected_and_changes_nothing(
    new_pool: RunningPool, officers: list[TestOfficer]
) -> None:
    """G8: versions, paths, methods, bodies and states."""
    client, body = RestClient(new_pool), download_body(officers, 2)
    for version in ("", "x", "7", "2025", "7.5;", "%00", "7.5%20"):
        refused(client.call("POST", DOWNLOAD, body, version=version), 400, "BadParameter")
    refused(client.call("GET", "/securitydomain"), 404, "NotFound")
    refused(client.call("GET", "/keys"), 400, "NotActivated")
    refused(client.call("GET", DOWNLOAD), 405, "MethodNotAllowed")
    for data in (b"", b"{", b"[]", b"null", b'"x"', b"\xff", b"[" * 100_000):
        refused(client.call("POST", DOWNLOAD, data), 400, "BadParameter")
        refused(client.call("POST", UPLOAD, data), 400, "BadParameter")
    der = body["certificates"][0]["x5c"][0]
    for wrong in (
        {},
        {"certificates": []},
        {"certificates": {}},
        {"certificates": [1, 2, 3], "required": 2},
        {**body, "required": 1},
        {**body, "required": 4},
        {**body, "required": "2"},
        {**body, "required": True},
        {**body, "required": 10**30},
        {**body, "certificates": body["certificates"][:2]},
        {**body, "certificates": [body["certificates"][0]] * 3},
        {**body, "certificates": body["certificates"] * 4},
        {**body, "certificates": [{"x5c": [der[:-4]]}, *body["certificates"][1:]]},
        {**body, "certificates": [{"x5c": ["=" * 9]}, *body["certificates"][1:]]},
    ):
        refused(client.call("POST", DOWNLOAD, wrong), 400, "BadParameter")
    refused(client.call("POST", DOWNLOAD, body, Host="a b"), 400, "BadParameter")
    large = {"Content-Length": str(limits.REST_BODY_BYTES_MAX + 1)}  # refused before it is sent
    refused(client.call("POST", DOWNLOAD, **large), 413, "RequestEntityTooLarge")
    refused(client.call("GET", f"{DOWNLOAD}/pending"), 400, "NotActivated")
    refused(client.call("GET", f"{DOWNLOAD}/pending?generation=x"), 400, "BadParameter")
    refused(client.call("GET", f"{UPLOAD}/pending"), 400, "CeremonyState")
    # Terraform's azurerm provider polls without an api-version.
    refused(client.call("GET", f"{DOWNLOAD}/pending", version=""), 400, "NotActivated")
    refused(client.call("GET", f"{UPLOAD}/pending", version=""), 400, "CeremonyState")
    refused(client.call("GET", f"{DOWNLOAD}/pending", version="x"), 400, "BadParameter")
    refused(client.call("POST", UPLOAD, {"value": "{}"}), 400, "CeremonyState")
    assert new_pool.states() == ["PROVISIONED"] * 3


def test_malformed_http_closes_only_its_own_connection(new_pool: RunningPool) -> None:
    """G8: junk, plain HTTP, half a request and a silent client; others are served meanwhile."""
    connection, port = new_pool.connection, port_of(new_pool)
    context = ssl.create_default_context(cafile=connection.client_ca_file)
    silent = [socket.create_connection(("127.0.0.1", port), timeout=60) for _ in range(3)]
    try:
        for junk in (b"GET / HTTP/1.1\r\n\r\n", os.urandom(4096)):
            with socket.create_connection(("127.0.0.1", port), timeout=60) as plain:
                plain.sendall(junk)
                try:
                    assert b"200" not in plain.recv(4096)
                except ConnectionResetError:
                    continue
        for junk in (
            b"\x00\x01\x02\r\n\r\n",
            b"GET\r\n\r\n",
            b"GET //[ HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
            b"GET / HTTP/9.9\r\nHost: x\r\n\r\n",
            b"GET / HTTP/1.1\r\n\r\n",
            b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
            b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: x\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\nx: " + b"y" * 40_000 + b"\r\n\r\n",
            b"GET /" + b"z" * 70_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n",
        ):
            with (
                socket.create_connection(("127.0.0.1", port), timeout=60) as raw,
                context.wrap_socket(raw, server_hostname="localhost") as tls,
            ):
                with contextlib.suppress(ConnectionError, ssl.SSLError):  # closed before all of it was read
                    tls.sendall(junk)
                response = read_error_response(tls)
                status = response.split(b" ")[1:2]
                if len(junk) > limits.REST_HEADER_BYTES_MAX:
                    # Closing with unread data may reset the TCP connection and discard the response.
                    assert status in ([], [b"431"]), response[:200]
                    continue
                assert status and (status[0] == b"505" or status[0][:1] == b"4"), (junk[:40], response[:200])
                assert not any(word.encode() in response for word in INTERNALS), response
        refused(send(port, connection.client_ca_file, "GET", "/"), 401, "Unauthorized")
    finally:
        for client in silent:
            client.close()


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=8), inner, max_size=4),
    max_leaves=12,
)
_NAMES = st.sampled_from(("certificates", "required", "value", "x5c", "x5t#S256", "kty"))
_BODIES = st.binary(max_size=200) | (
    _JSON
    | st.dictionaries(_NAMES, _JSON, max_size=4)
    | st.fixed_dictionaries(
        {
            "certificates": st.lists(
                st.dictionaries(_NAMES, _JSON | st.lists(st.text(), max_size=2)), max_size=11
            ),
            "required": st.integers(-1, 11) | _JSON,
        }
    )
).map(lambda value: json.dumps(value).encode())


def test_an_arbitrary_body_gets_a_400(new_pool: RunningPool, seed: int, full: bool) -> None:
    """G8: any body gets an error in Azure's format; never a 5xx, a hang or Python exception text."""
    client = RestClient(new_pool)
    context = ssl.create_default_context(cafile=new_pool.connection.client_ca_file)
    connection = http.client.HTTPSConnection("localhost", client.port, timeout=60, context=context)
    headers = {**client.authorization, "Content-Type": "application/json"}

    @fixed_seed(seed)
    @settings(max_examples=150 if full else 40, database=None, suppress_health_check=list(HealthCheck))
    @given(st.sampled_from((DOWNLOAD, UPLOAD)), _BODIES)
    def fuzz(path: str, body: bytes) -> None:
        connection.request("POST", f"{path}?api-version=7.5", body, headers)
        response = connection.getresponse()
        names = {name.lower(): value for name, value in response.getheaders()}
        reply = Reply(response.status, names, json.loads(response.read()))
        assert reply.status == 400, (body, reply)
        assert not any(word in json.dumps(reply.value) for word in INTERNALS), (body, reply)

    try:
        fuzz()
    finally:
        connection.close()
    assert new_pool.states() == ["PROVISIONED"] * 3


def accepted(client: RestClient, body: dict[str, Any]) -> Reply:
    """Request a download, retrying until a second partition also holds the pool's keys."""
    reply = client.call("POST", DOWNLOAD, body)
    assert reply.status == 202, reply.value
    return reply


def poll_during_replacement(
    pool: RunningPool, client: RestClient, download: Reply, body: dict[str, Any]
) -> tuple[Reply, Reply]:
    """Poll a download while partition 1 creates its replacement; return the responses to both requests.

    The child process that creates the replacement is paused during the poll, unless it has already finished.
    """
    with ThreadPoolExecutor(1) as threads:
        late = threads.submit(client.at(1).call, "POST", DOWNLOAD, body)

        def pause_child() -> int | None:
            with contextlib.suppress(ProcessLookupError):
                if child := pool.ceremony_child(1):
                    os.kill(child, signal.SIGSTOP)
                    return child
            return None

        (child,) = until(
            lambda: [found] if (found := pause_child()) or late.done() else None, 30, "the ceremony child"
        )
        try:
            poll = client.at(0).follow(download)
        finally:
            if child:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(child, signal.SIGCONT)
    return poll, late.result()


def test_a_download_can_be_retried_and_replaced_until_its_first_poll(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer], others: list[TestOfficer]
) -> None:
    """G1, G4: a lost response loses nothing; after the first poll the current domain cannot be replaced.

    The partition that created the last domain is killed before the poll, which goes to another one.
    """
    pool = make_pool(attended=True)
    client = RestClient(pool)
    lost, wanted = download_body(officers, 2), download_body(others, 3)
    refused(RestClient(pool, name="stranger").call("POST", DOWNLOAD, lost), 403, "AccessDenied")
    original, again = accepted(client, lost), accepted(client.at(1), lost)
    assert original.value == again.value, "the same request, at any partition: the same file"
    assert "SERVING" not in pool.states()
    assert pool.states()[:2] == ["PROVISIONED"] * 2, "both hold the keys, and neither serves yet"
    pool.await_states(["PROVISIONED"] * 3)  # the third partition may still be taking the keys
    with pool.client() as user, pytest.raises(Exception, match="not active"):
        user.create_key("early", **EC)
    replaced = accepted(client.at(2), wanted)
    assert replaced.value != original.value
    pool.send_signal(2, "partition", signal.SIGKILL)
    refused(client.at(1).follow(original), 400, "CeremonyState")
    assert pool.states()[:2] == ["PROVISIONED"] * 2, "the poll of a replaced download activates nothing"
    refused(client.at(1).call("GET", UPLOAD), 400, "CeremonyState")
    with pool.client("administrator") as administrator:
        for begin in (administrator.verify_security_domain, administrator.rotate_key_encryption_key):
            with pytest.raises(NotActivated):
                begin(partition=0)
    # The poll arrives while another partition creates a replacement domain; only the first succeeds.
    for required in (2, 3, 2):
        first, reply = poll_during_replacement(pool, client, replaced, download_body(others, required))
        if reply.status != 202:
            break
        refused(first, 400, "CeremonyState")
        report_retry("poll after the replacement finished first")
        replaced = reply
    assert (first.status, first.value["status"]) == (200, IN_PROGRESS)
    # If its partition briefly had no lease, the request was retried after the pool became active.
    refused(reply, 400, reply.code)
    assert reply.code in {"CeremonyState", "AlreadyActivated"}
    assert first.headers["retry-after"] == "1"
    pool.await_states(["SERVING"] * 3)
    for index in range(3):
        polled = client.at(index).follow(replaced)
        assert (polled.status, polled.value["status"]) == (200, SUCCESS)
        for body in (lost, download_body(others, required)):
            refused(client.at(index).call("POST", DOWNLOAD, body), 400, "AlreadyActivated")
    with pool.client() as user:
        user.create_key("kept", **EC)

    pool.kill_everything()
    pool.await_states(["LOCKED"] * 3)
    key = client.call("GET", UPLOAD)
    assert key.value == client.call("GET", UPLOAD).value, "a GET may be repeated"
    assert key.value["key_format"] == "jwk"
    refused(
        client.call("POST", UPLOAD, upload_body(key, original.value["value"], officers)), 400, "BadParameter"
    )
    refused(client.at(1).call("POST", UPLOAD, {"value": "{}"}), 400, "CeremonyState")
    assert client.call("GET", f"{UPLOAD}/pending").value["status"] == IN_PROGRESS
    uploaded = client.call("POST", UPLOAD, upload_body(key, replaced.value["value"], others))
    assert (uploaded.status, uploaded.value["status"]) == (202, IN_PROGRESS)
    pool.await_states(["SERVING"] * 3)
    assert client.follow(uploaded).value["status"] == SUCCESS
    with pool.client() as user:
        user.sign("keys/kept", "ES256", bytes(32))
    check_audit_records(pool)
    pool.down()


def check_audit_records(pool: RunningPool) -> None:
    """G7: records have Azure's operation names, the token's principal and the status, for errors too."""
    seen = set()
    for index in range(3):
        for _, line in query.records_from(pool.directory / f"nodes/{index}/audit", 0):
            entry = json.loads(line)
            if entry["identity"].startswith("token/"):
                assert entry["callerIpAddress"] == "127.0.0.1"
                seen.add((entry["operationName"], entry["resultType"], entry["httpStatusCode"]))
    assert {
        ("SecurityDomainBackup", "Success", 200),
        ("SecurityDomainBackup", "Failed", 400),
        ("SecurityDomainBackup", "Failed", 403),
        ("SecurityDomainBackupStatusGet", "Success", 200),
        ("InitRecovery", "Success", 200),
        ("UploadRestoreBlob", "Success", 200),
        ("UploadRestoreBlob", "Failed", 400),
    } <= seen


def test_a_pool_that_dies_before_the_first_poll_is_opened_by_its_officers(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer], others: list[TestOfficer]
) -> None:
    """G1, G4: all partitions of an attended pool die; none returns a file that it cannot authenticate.

    The downloaded file opens the pool. Then the whole pool is lost, and a new one adopts its security domain
    using only REST.
    """
    pool = make_pool(attended=True)
    client, body = RestClient(pool), download_body(officers, 2)
    with pool.paused(1, "partition"), pool.paused(2, "partition"):
        # One partition alone holds the keys: if it died now they would be gone.
        alone = client.call_once("POST", DOWNLOAD, body)
        refused(alone, 503, "ServiceUnavailable")
        assert alone.headers["retry-after"] == "1"
    operation = accepted(client, body)
    pool.kill_everything()
    pool.await_states(["LOCKED"] * 3)
    for again in (body, download_body(others, 2)):
        # The store is not trusted: anyone who controls it could have their own file returned (G4).
        refused(client.call("POST", DOWNLOAD, again), 400, "PoolLocked")
    refused(client.follow(operation), 400, "PoolLocked")
    key = client.call("GET", UPLOAD)
    assert client.call("POST", UPLOAD, upload_body(key, operation.value["value"], officers[1:])).status == 202
    pool.await_states(["PROVISIONED"] * 3)
    assert client.at(1).follow(operation).value["status"] == IN_PROGRESS
    pool.await_states(["SERVING"] * 3)
    pool.down()

    found = make_pool(attended=True)
    client = RestClient(found, partition=1)
    key = client.call("GET", UPLOAD)
    refused(client.call("POST", DOWNLOAD, body), 400, "CeremonyState")
    uploaded = client.call("POST", UPLOAD, upload_body(key, operation.value["value"], officers[:2]))
    assert uploaded.status == 202
    found.await_states(["SERVING"] * 3)
    assert client.follow(uploaded).value["status"] == SUCCESS
    refused(client.call("GET", UPLOAD), 400, "CeremonyState")
    found.down()


def test_the_rest_listener_uses_the_client_plane_certificate(new_pool: RunningPool) -> None:
    """Clients need the pool's client CA and no other; without it, certificate verification fails."""
    with pytest.raises(ssl.SSLCertVerificationError):
        send(port_of(new_pool), new_pool.connection.fabric_controller["ca_file"], "GET", "/")


HALF = limits.REST_BODY_BYTES_MAX // 2 + 1


@pytest.mark.parametrize(
    ("chunks", "status"),
    [
        (b"zz\r\n{}\r\n0\r\n\r\n", 400),
        (b"2\r\n{}XX0\r\n\r\n", 400),
        (2 * (b"%x\r\n" % HALF + b" " * HALF + b"\r\n"), 413),
    ],
    ids=["no-number", "no-end", "too-large"],
)
def test_malformed_or_oversized_chunks_are_rejected(
    new_pool: RunningPool, chunks: bytes, status: int
) -> None:
    """G8: a typed error, and the rest of the body is not parsed as another request."""
    client = RestClient(new_pool)
    head = f"POST {DOWNLOAD}?api-version=7.5 HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n"
    token = "".join(f"{name}: {value}\r\n" for name, value in client.authorization.items())
    context = ssl.create_default_context(cafile=new_pool.connection.client_ca_file)
    with (
        socket.create_connection(("127.0.0.1", client.port), timeout=60) as raw,
        context.wrap_socket(raw, server_hostname="localhost") as tls,
    ):
        with contextlib.suppress(ConnectionError, ssl.SSLError):  # closed before all of it was read
            tls.sendall((head + token + "\r\n").encode() + chunks)
        response = read_error_response(tls)
    assert response.count(b"HTTP/1.1 ") == 1, response
    assert int(response.split(b" ")[1]) == status, response
    assert b"connection: close" in response.lower()
