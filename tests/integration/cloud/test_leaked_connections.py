"""G8: connections that never send a request do not lock callers out of the HTTP listeners."""

from __future__ import annotations

import http.client
import socket
import subprocess
import sys
from contextlib import ExitStack, closing
from urllib.parse import urlsplit

import pytest

from tests.support.gateway_client import proxy_variables

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("testing")]


def status_beside_leaks(url, count):
    target = urlsplit(url)
    address = ("127.0.0.1", target.port)
    with ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(socket.create_connection(address, 30))
        connection = stack.enter_context(closing(http.client.HTTPConnection(*address, timeout=30)))
        connection.request("GET", f"{target.path}?{target.query}")
        return connection.getresponse().status


def test_cloud_process(testing_pool):
    host = proxy_variables(testing_pool.directory, "--credential", "secret")[
        "AZURE_POD_IDENTITY_AUTHORITY_HOST"
    ]
    assert status_beside_leaks(f"{host}/unknown", 600) == 404


def test_metrics(testing_pool):
    endpoint = testing_pool.connection.partitions[0].metrics_endpoint
    assert status_beside_leaks(f"http://{endpoint}/metrics", 20) == 200


def test_console(testing_pool):
    options = ["--no-browser", "--port", "0", "--data-dir", str(testing_pool.directory)]
    command = [sys.executable, "-m", "hsm_pool.cli", "console", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as console:
        try:
            assert status_beside_leaks(console.stdout.readline().strip(), 200) < 400
        finally:
            console.terminate()
