"""The simulator's own clients connect again if a connection to the shared REST port is reset."""

import socket
import ssl
import struct
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.error import HTTPError

import pytest

from hsm_pool.client.azure import shared_rest_port
from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.resource_manager import first_pool
from hsm_pool.node.provisioning.pki import Authority

REQUEST = Request("GET", "/", {}, b"")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(302 if self.path == "/moved" else 204)
        self.send_header("Location", "/")
        self.end_headers()


class Server(HTTPServer):
    """Resets its first ``resets`` connections before their TLS handshake."""

    def __init__(self, directory):
        super().__init__(("127.0.0.1", 0), Handler)
        self.resets = 0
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
        with self.tls.wrap_socket(request, server_side=True) as secured:
            super().finish_request(secured, client_address)


@pytest.fixture
def server(tmp_path):
    with Server(tmp_path) as started:
        threading.Thread(target=started.serve_forever, args=(0.01,), daemon=True).start()
        yield started
        started.shutdown()


def with_the_opener(server):
    with shared_rest_port.opener(server.ca_file).open(server.url, timeout=60) as response:
        return response.status


def to_the_first_pool(server):
    return first_pool.FirstPool(server.url, server.ca_file).forward(REQUEST).status


def to_another_managed_hsm(server):
    connection = first_pool.LoopbackConnection("127.0.0.1", server.server_port, server.ca_file)
    return first_pool.send(REQUEST, connection).status


@pytest.mark.parametrize("send", [with_the_opener, to_the_first_pool, to_another_managed_hsm])
def test_one_reset_is_retried_but_a_second_is_not(server, send):
    server.resets = 1
    assert send(server) == 204
    server.resets = 3
    with pytest.raises((OSError, ApiError)):
        send(server)
    assert server.resets == 1


def test_a_redirect_is_not_followed(server):
    with pytest.raises(HTTPError, match="302") as raised:
        shared_rest_port.opener(server.ca_file).open(f"{server.url}/moved", timeout=60)
    raised.value.close()
