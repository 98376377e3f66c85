"""G8: the HTTPS server's limits, tested over real TLS with a stub application."""

from __future__ import annotations

import json
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from hsm_pool import limits
from hsm_pool.common.settings import Identity
from hsm_pool.errors import Overloaded
from hsm_pool.node.provisioning.pki import Authority
from hsm_pool.partition.api.http import http_server
from hsm_pool.partition.api.http.http_server import HttpServer
from hsm_pool.partition.api.http.messages import HttpRequest, HttpResponse
from hsm_pool.partition.deadline import WouldBlock, boot_time
from tests.support.running_pool import until
from tests.support.thread_limit import no_new_threads

pytestmark = pytest.mark.slow

Connect = Callable[[], ssl.SSLSocket]


class Echo:
    """Echoes the request; paths under /long wait in a worker thread until :attr:`go` is set."""

    def __init__(self) -> None:
        self.go = threading.Event()
        self.waiting = threading.Event()
        self.threads: list[str] = []
        self.instead: HttpResponse | None = None

    def handle(self, request: HttpRequest, *, inline: bool = False, **_: bool) -> HttpResponse:
        """Handle a request."""
        if request.target.startswith("/long"):
            if inline:
                raise WouldBlock
            self.waiting.set()
            assert self.go.wait(60)
        if request.target == "/broken":
            raise ZeroDivisionError
        self.threads.append(threading.current_thread().name)
        return HttpResponse(200, {}, f"{request.method} {request.target} {len(request.body)}".encode())

    def reject(self, _: HttpRequest, error: Overloaded) -> HttpResponse:
        return HttpResponse(429, {}, error.reason.encode())

    def flush_audit(self) -> HttpResponse | None:
        """Return the error that replaces all inline responses, or None to send them."""
        return self.instead


@pytest.fixture
def echo() -> Echo:
    return Echo()


@pytest.fixture
def connect(tmp_path: Path, echo: Echo, monkeypatch: pytest.MonkeyPatch) -> Iterator[Connect]:
    """Return a function that connects to a server of :class:`Echo`."""
    monkeypatch.setattr(http_server, "_SWEEP_SECONDS", 0.02)
    authority = Authority("clients")
    certificate, key = authority.issue("spiffe://pool/partition/0", server=True)
    identity = Identity(*(str(tmp_path / name) for name in ("certificate", "key", "ca")))
    for name, data in (("certificate", certificate), ("key", key), ("ca", authority.certificate_pem)):
        (tmp_path / name).write_bytes(data)
    server = HttpServer("127.0.0.1:0", identity, echo)
    port = server._socket.getsockname()[1]
    server.start()
    context = ssl.create_default_context(cafile=identity.ca_file)
    sockets: list[ssl.SSLSocket] = []

    def connected() -> ssl.SSLSocket:
        raw = socket.create_connection(("127.0.0.1", port), timeout=60)
        sockets.append(context.wrap_socket(raw, server_hostname="localhost"))
        return sockets[-1]

    yield connected
    echo.go.set()
    for each in sockets:
        each.close()
    server.close()


def read_responses(connection: ssl.SSLSocket, count: int) -> list[tuple[int, bytes]]:
    """Return the status and body of the next responses."""
    stream = connection.makefile("rb")
    found = []
    for _ in range(count):
        status = int(stream.readline().split()[1])
        length = 0
        while line := stream.readline().strip():
            name, _, value = line.partition(b": ")
            length = int(value) if name == b"Content-Length" else length
        found.append((status, stream.read(length)))
    return found


def is_closed(connection: ssl.SSLSocket) -> bool:
    """Send one more byte and return whether the server has closed the connection."""
    try:
        connection.sendall(b"x")
        connection.settimeout(0.2)
        return connection.recv(65536) == b""
    except TimeoutError:
        return False
    except OSError:
        return True


def test_responses_on_a_connection_are_in_request_order(connect: Connect, echo: Echo) -> None:
    """This includes pipelined requests, whichever thread handles them."""
    connection = connect()
    heads = b"".join(b"GET /%s HTTP/1.1\r\nHost: localhost\r\n\r\n" % path for path in (b"a", b"long", b"b"))
    connection.sendall(heads)
    assert read_responses(connection, 1) == [(200, b"GET /a 0")]
    echo.go.set()
    assert read_responses(connection, 2) == [(200, b"GET /long 0"), (200, b"GET /b 0")]
    assert echo.threads[0] == echo.threads[2] == "rest"
    assert echo.threads[1] != "rest"


def test_slow_request_does_not_block_other_connections(connect: Connect, echo: Echo) -> None:
    """While one connection waits in a worker thread, another one is served."""
    waiting, other = connect(), connect()
    waiting.sendall(b"GET /long HTTP/1.1\r\nHost: localhost\r\n\r\n")
    other.sendall(b"GET /b HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert read_responses(other, 1) == [(200, b"GET /b 0")]
    assert echo.threads == ["rest"]


def test_response_is_withheld_if_it_cannot_be_audited(connect: Connect, echo: Echo) -> None:
    """G7: if the audit write fails, an error replaces the response on every affected connection."""
    echo.instead = HttpResponse(503, {}, b"no record")
    connections = [connect() for _ in range(3)]
    for connection in connections:
        connection.sendall(b"GET /secret HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert [read_responses(connection, 1) for connection in connections] == [[(503, b"no record")]] * 3
    echo.instead = None
    connection = connect()
    connection.sendall(b"GET /a HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert read_responses(connection, 1) == [(200, b"GET /a 0")]


def test_more_concurrent_requests_than_one_batch_are_served(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every request gets its response."""
    monkeypatch.setattr(http_server, "_BATCH_MAX", 4)
    connections = [connect() for _ in range(30)]
    for number, connection in enumerate(connections):
        connection.sendall(b"GET /%d HTTP/1.1\r\nHost: localhost\r\n\r\n" % number)
    for number, connection in enumerate(connections):
        assert read_responses(connection, 1) == [(200, b"GET /%d 0" % number)]


def test_pipelining_client_gets_backpressure(connect: Connect, echo: Echo) -> None:
    """While a request is in progress, later ones wait in the client's buffers, not in server memory."""
    connection = connect()
    connection.sendall(b"GET /long HTTP/1.1\r\nHost: localhost\r\n\r\n")
    connection.settimeout(1)
    request = b"POST /b HTTP/1.1\r\nHost: localhost\r\nContent-Length: 500000\r\n\r\n" + bytes(500_000)
    with pytest.raises(TimeoutError):
        for _ in range(200):
            connection.sendall(request)


def test_client_that_reads_no_responses_is_disconnected(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unread responses do not accumulate, and the connection is closed."""
    monkeypatch.setattr(limits, "REST_REQUEST_SECONDS", 1)
    connection = connect()
    connection.settimeout(10)
    request = b"GET /" + b"a" * 20_000 + b" HTTP/1.1\r\nHost: localhost\r\n\r\n"
    with pytest.raises((OSError, ssl.SSLError)):
        for _ in range(10_000):
            connection.sendall(request)


def test_unfinished_bodies_do_not_block_new_requests(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When there is no room for another body, the oldest one is evicted."""
    monkeypatch.setattr(limits, "REST_BODIES_BYTES_MAX", 100_000)
    head = b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 60000\r\n\r\n"
    unfinished = connect()
    unfinished.sendall(head + bytes(50_000))
    until(lambda: not is_closed(unfinished), 60, "a response on the socket")
    new = connect()
    new.sendall(head + bytes(60_000))
    assert read_responses(new, 1) == [(200, b"POST / 60000")]
    until(lambda: is_closed(unfinished), 60, "the end of the unfinished one")


def test_an_unexpected_failure_ends_its_connection_only(connect: Connect) -> None:
    """The other requests of the same batch get their responses."""
    broken, other = connect(), connect()
    broken.sendall(b"GET /broken HTTP/1.1\r\nHost: localhost\r\n\r\n")
    other.sendall(b"GET /b HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert read_responses(other, 1) == [(200, b"GET /b 0")]
    assert broken.recv(10) == b""


def test_a_request_whose_thread_cannot_start_is_rejected_and_never_runs(connect: Connect, echo: Echo) -> None:
    first, second = connect(), connect()
    with no_new_threads("rest-call"):
        first.sendall(b"GET /long HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert echo.waiting.wait(60)
        second.sendall(b"GET /long HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert read_responses(second, 1) == [(429, b"OVERLOADED")]
        echo.go.set()
        assert read_responses(first, 1) == [(200, b"GET /long 0")]
        second.sendall(b"GET /b HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert read_responses(second, 1) == [(200, b"GET /b 0")]
    assert echo.threads == ["rest-call", "rest"]


def test_upgrade_header_is_ignored(connect: Connect) -> None:
    """The ``Upgrade`` header is ignored (RFC 9110, 7.8)."""
    connection = connect()
    connection.sendall(b"GET /a HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
    assert read_responses(connection, 1) == [(200, b"GET /a 0")]
    connection.sendall(b"GET /b HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert read_responses(connection, 1) == [(200, b"GET /b 0")]


def test_trailers_are_ignored_and_bounded(connect: Connect) -> None:
    """Trailers after a chunked body are not treated as headers, and their size is limited."""
    connection = connect()
    chunked = b"POST / HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n"
    connection.sendall(chunked + b"Host: other\r\nAuthorization: other\r\n\r\n")
    assert read_responses(connection, 1) == [(200, b"POST / 2")]
    connection.sendall(chunked + b"X: ")
    for _ in range(10):
        connection.sendall(b"x" * 10_000)
    assert read_responses(connection, 1)[0][0] == 431


@pytest.mark.parametrize(
    "before", [b"", b"GET /a HTTP/1.1\r\nHost: localhost\r\n\r\n"], ids=["first", "second"]
)
def test_oversized_unterminated_line_is_rejected_immediately(connect: Connect, before: bytes) -> None:
    """Even if it arrives in a single read with no further data, as from a fast client to a busy server."""
    connection = connect()
    if before:
        connection.sendall(before)
        read_responses(connection, 1)
    connection.sendall(b"GET /a HTTP/1.1\r\nX: " + b"x" * 50_000)
    assert read_responses(connection, 1)[0][0] == 431


@pytest.mark.parametrize("size", [8_000, 30_000])
@pytest.mark.parametrize(
    "place", [b"/%b HTTP/1.1\r\n", b"/a HTTP/1.1\r\nX: %b\r\n"], ids=["target", "header"]
)
def test_fragmented_head_counts_once_toward_the_size_limit(connect: Connect, place: bytes, size: int) -> None:
    """A head close to the size limit is accepted when it arrives in pieces."""
    connection = connect()
    head = b"GET " + place % (b"x" * size) + b"Host: localhost\r\n\r\n"
    for start in range(0, len(head), 4_000):
        connection.sendall(head[start : start + 4_000])
    assert read_responses(connection, 1)[0][0] == 200


def test_trickling_bytes_does_not_keep_a_connection_open(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client that keeps sending but never completes its request is disconnected."""
    monkeypatch.setattr(limits, "REST_REQUEST_SECONDS", 1)
    connection = connect()
    connection.sendall(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000000\r\n\r\n")
    until(lambda: is_closed(connection), 60, "the end of a slow request")


def test_connections_without_a_handshake_are_limited(request, monkeypatch) -> None:
    monkeypatch.setattr(limits, "HANDSHAKES_MAX", 3)
    monkeypatch.setattr(limits, "REST_HANDSHAKE_SECONDS", 600)
    monkeypatch.setattr(limits, "CONNECTION_IDLE_SECONDS", 0.2)
    connect = request.getfixturevalue("connect")
    address = connect().getpeername()
    silent = [socket.create_connection(address, 60) for _ in range(6)]
    for each in silent:
        request.addfinalizer(each.close)
    new = connect()
    new.sendall(b"GET /b HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert read_responses(new, 1) == [(200, b"GET /b 0")]
    assert [each.recv(1) for each in silent[:4]] == [b""] * 4


def test_idle_connections_are_evicted(request, monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that holds all connections open does not lock out other clients."""
    monkeypatch.setattr(limits, "REST_CONNECTIONS_MAX", 3)
    connect = request.getfixturevalue("connect")
    silent = [connect() for _ in range(3)]
    for each in silent:
        each.sendall(b"GET /a HTTP/1.1\r\nHost: localhost\r\n\r\n")
        read_responses(each, 1)
    new = connect()
    new.sendall(b"GET /b HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert read_responses(new, 1) == [(200, b"GET /b 0")]
    until(lambda: is_closed(silent[0]), 60, "the end of the first one")


@pytest.mark.parametrize("chunked", [False, True], ids=["length", "chunks"])
def test_request_inside_a_body_is_not_executed(connect: Connect, chunked: bool) -> None:
    """The request gets one response, whichever way its body is framed."""
    connection = connect()
    inner = b"GET /inner HTTP/1.1\r\nHost: localhost\r\n\r\n"
    head, body = b"Content-Length: %d" % len(inner), inner
    if chunked:
        head, body = b"Transfer-Encoding: chunked", b"%x\r\n%b\r\n0\r\n\r\n" % (len(inner), inner)
    connection.sendall(b"POST / HTTP/1.1\r\nHost: localhost\r\n" + head + b"\r\n\r\n" + body)
    connection.sendall(b"GET /next HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert read_responses(connection, 2) == [(200, b"POST / %d" % len(inner)), (200, b"GET /next 0")]


@pytest.mark.parametrize(
    ("request_bytes", "status"),
    [
        (b"nonsense\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9999999\r\n\r\n", 413),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"x" * 40_000 + b"\r\n\r\n", 431),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"x" * 200_000, 431),
        (b"GET /" + b"x" * 40_000 + b" HTTP/1.1\r\nHost: a\r\n\r\n", 431),
        (
            b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
            + (b"10000\r\n" + b"x" * 0x10000 + b"\r\n") * 33,
            413,
        ),
    ],
    ids=[
        "words",
        "hosts",
        "both-lengths",
        "lengths",
        "length",
        "header",
        "endless",
        "target",
        "chunks",
    ],
)
def test_malformed_request_is_rejected_and_closes_the_connection(
    connect: Connect, echo: Echo, request_bytes: bytes, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G8: the rejection is fast, uses the standard error format and never reaches the application."""
    connection = connect()
    connection.sendall(request_bytes)
    ((found, content),) = read_responses(connection, 1)
    assert found == status
    assert set(json.loads(content)["error"]) == {"code", "message"}
    assert echo.threads == []
    # Skip the time in which the server discards input. The connection may not have set its deadline yet.
    monkeypatch.setattr(http_server, "boot_time", lambda: boot_time() + limits.REST_REQUEST_SECONDS)
    until(lambda: is_closed(connection), 60, "the end of the connection")


def test_expect_100_continue_is_supported(connect: Connect) -> None:
    """``Expect: 100-continue``, as curl and .NET send it before a large body."""
    connection = connect()
    connection.sendall(
        b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
    )
    assert read_responses(connection, 1) == [(100, b"")]
    connection.sendall(b"ok")
    assert read_responses(connection, 1) == [(200, b"POST / 2")]
