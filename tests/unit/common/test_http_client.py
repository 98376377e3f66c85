"""The limits, retries and errors of the product's own HTTP requests."""

import socket
import ssl
import struct
import threading
import time
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest.mock import Mock

import pytest

from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.resource_manager import first_pool
from hsm_pool.common.network import http_client
from hsm_pool.node.provisioning.pki import Authority

REQUEST = Request("GET", "/", {}, b"")
RESPONSES = {
    "/": b"HTTP/1.1 204 No Content\r\n\r\n",
    "/moved": b"HTTP/1.1 302 Found\r\nLocation: /\r\nContent-Length: 0\r\n\r\n",
    "/four": b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nfour",
    "/chunks": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nfour\r\n0\r\n\r\n",
    "/close/unframed": b"HTTP/1.0 200 OK\r\n\r\nfour",
    "/close/truncated": b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nfour",
    "/close/invalid": b"four\r\n",
    "/close/silent": b"",
    "/slow/head": b"HTTP/1.1 200 OK\r\nX: ",
    "/slow/body": b"HTTP/1.0 200 OK\r\n\r\n",
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append(self.client_address)
        self.close_connection = self.path.startswith(("/close", "/slow"))
        self.wfile.write(RESPONSES[self.path])
        for _ in range(500 if self.path.startswith("/slow") else 0):  # a disconnection ends it earlier
            self.wfile.write(b"x")
            time.sleep(0.01)


class Server(HTTPServer):
    """Resets its first ``resets`` connections before their TLS handshake."""

    def __init__(self, directory):
        super().__init__(("127.0.0.1", 0), Handler)
        self.resets = 0
        self.requests = []
        self.url = f"https://127.0.0.1:{self.server_port}"
        authority = Authority("pool")
        self.ca_file = directory / "ca.pem"
        self.ca_file.write_bytes(authority.certificate_pem)
        identity = directory / "server.pem"
        identity.write_bytes(b"".join(authority.issue("spiffe://pool/a", server=True, hosts=["127.0.0.1"])))
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(identity)

    def finish_request(self, request, client_address):
        if self.resets:
            self.resets -= 1
            request.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            request.close()
            return
        with suppress(OSError), self.tls.wrap_socket(request, server_side=True) as secured:
            super().finish_request(secured, client_address)


@pytest.fixture
def server(tmp_path):
    with Server(tmp_path) as started:
        threading.Thread(target=started.serve_forever, args=(0.01,), daemon=True).start()
        yield started
        started.shutdown()


def get(server, path="/", headers=None, **options):
    options = {"tls": http_client.tls_context(server.ca_file), "timeout_seconds": 60} | options
    return http_client.request("GET", server.url + path, None, headers, **options)


def directly(server):
    return get(server).status


def test_a_recorder_in_the_users_test_does_not_swallow_the_request(server, monkeypatch):
    monkeypatch.setattr("http.client.HTTPConnection", Mock())
    assert get(server, timeout_seconds=10).status == 204


def to_the_first_pool(server):
    return first_pool.FirstPool(server.url, server.ca_file).forward(REQUEST).status


def to_another_managed_hsm(server):
    connection = first_pool.LoopbackConnection("127.0.0.1", server.server_port, server.ca_file)
    return first_pool.send(REQUEST, connection).status


@pytest.mark.parametrize("send", [directly, to_the_first_pool, to_another_managed_hsm])
def test_one_reset_is_retried_but_a_second_is_not(server, send):
    server.resets = 1
    assert send(server) == 204
    server.resets = 3
    with pytest.raises((OSError, ApiError)):
        send(server)
    assert server.resets == 1


def test_a_request_that_was_sent_is_not_retried(server):
    with pytest.raises(OSError, match="RemoteDisconnected") as raised:
        get(server, "/close/silent")
    assert not isinstance(raised.value, http_client.NotSent)
    assert len(server.requests) == 1


def test_a_redirect_is_not_followed(server):
    assert get(server, "/moved").status == 302


def test_the_proxy_variables_are_ignored(server, monkeypatch):
    with socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))
        monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        assert get(server).is_success


@pytest.mark.parametrize("path", ["/four", "/chunks", "/close/unframed"])
def test_the_size_of_a_response_is_limited(server, path):
    assert get(server, path, bytes_max=4).body == b"four"
    with pytest.raises(OSError, match="exceeds 3 bytes"):
        get(server, path, bytes_max=3)


@pytest.mark.parametrize("path", ["/slow/head", "/slow/body"])
def test_the_time_limit_covers_the_whole_request_even_if_a_test_stops_the_clock(server, path, monkeypatch):
    monkeypatch.setattr(time, "monotonic", lambda: 0.0)
    with pytest.raises((TimeoutError, http_client.NotSent)):  # a busy machine may not finish the handshake
        get(server, path, timeout_seconds=0.2)


@pytest.mark.parametrize("path", ["/close/truncated", "/close/invalid"])
def test_a_damaged_response_is_an_error(server, path):
    with pytest.raises(OSError, match="response is"):
        get(server, path)


def test_nothing_is_sent_to_a_server_that_is_not_verified(server):
    with pytest.raises(http_client.NotSent, match="CERTIFICATE_VERIFY_FAILED"):
        get(server, tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    with pytest.raises(http_client.InvalidUrl):
        get(server, tls=None)
    other_host = first_pool.LoopbackConnection("127.0.0.2", server.server_port, server.ca_file)
    with pytest.raises(http_client.NotSent, match="mismatch"):
        other_host.request("GET", "/")
    assert not server.requests


def test_a_closed_port_has_its_own_error():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}/"
        with pytest.raises(http_client.NotListening):
            http_client.request("GET", url, tls=None, timeout_seconds=60)


def test_an_invalid_request_is_not_quoted(server):
    with pytest.raises(http_client.InvalidUrl):
        get(server, "/a b")
    with pytest.raises(OSError, match="not valid HTTP") as raised:
        get(server, headers={"Authorization": "secret\nvalue"})
    assert "secret" not in str(raised.value)


def test_a_connection_is_reused_until_it_ends(server):
    tls = http_client.tls_context(server.ca_file)
    with closing(http_client.Connection(server.url, tls, 60)) as connection:
        for path in ("/four", "/chunks", "/close/unframed", "/four"):
            assert connection.request("GET", path).body == b"four"
    assert [client == server.requests[0] for client in server.requests] == [True, True, True, False]
