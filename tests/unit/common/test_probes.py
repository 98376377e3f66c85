"""A probe names the step at which a connection to a real gRPC server fails."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import grpc
import pytest

from hsm_pool.common.network.probes import ConnectionFault, find_faults, tls_context
from hsm_pool.node.provisioning.pki import Authority

OWN = Authority("own")
OTHER = Authority("other")


def fault_of(endpoint, tls=None, seconds=30):
    return find_faults([endpoint], seconds, tls).get(endpoint)


def context(directory, issuer=OWN):
    files = [directory / name for name in ("ca", "certificate", "key")]
    for file, content in zip(files, (OWN.certificate_pem, *issuer.issue("spiffe://p/c")), strict=True):
        file.write_bytes(content)
    return tls_context(*map(str, files))


@pytest.mark.parametrize(
    ("host", "server_ca", "client_ca", "seconds", "expected"),
    [
        ("127.0.0.1", OWN, OWN, 86400, None),
        ("127.0.0.2", OWN, OWN, 86400, ConnectionFault.WRONG_NAME),
        ("127.0.0.1", OTHER, OWN, 86400, ConnectionFault.UNTRUSTED),
        ("127.0.0.1", OWN, OTHER, 86400, ConnectionFault.TLS_FAILED),
        ("127.0.0.1", OWN, OWN, -5, ConnectionFault.EXPIRED),
    ],
)
def test_tls_failures(tmp_path, host, server_ca, client_ca, seconds, expected):
    certificate, key = server_ca.issue("spiffe://p/s", server=True, validity=timedelta(seconds=seconds))
    credentials = grpc.ssl_server_credentials([(key, certificate)], OWN.certificate_pem, True)
    server = grpc.server(ThreadPoolExecutor(1))
    port = server.add_secure_port(f"{host}:0", credentials)
    server.start()
    try:
        assert fault_of(f"{host}:{port}", context(tmp_path, client_ca)) is expected
    finally:
        server.stop(None).wait()


def test_a_closed_port_is_refused_and_a_silent_one_is_slow(tmp_path):
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        endpoint = f"127.0.0.1:{listener.getsockname()[1]}"
        assert fault_of(endpoint) is ConnectionFault.REFUSED
        listener.listen()
        assert fault_of(endpoint) is None
        tls = context(tmp_path)
        assert any(fault_of(endpoint, tls, seconds) is ConnectionFault.SLOW for seconds in (0.1, 5))


def test_a_host_with_only_an_ipv6_address():
    assert fault_of("::1:7300") is ConnectionFault.NO_IPV4_ADDRESS


def test_a_lookup_that_hangs_or_fails(monkeypatch):
    released = threading.Event()

    def resolve(*_, **__):
        released.wait(600)
        raise socket.gaierror

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    assert fault_of("localhost:7300", seconds=0.05) is ConnectionFault.LOOKUP_FAILED
    released.set()
    assert fault_of("localhost:7300") is ConnectionFault.LOOKUP_FAILED
