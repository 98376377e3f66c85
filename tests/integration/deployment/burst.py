"""Sends bursts of slow requests to each client listener of a pool, and prints the results' counts as JSON.

Usage: python -m tests.integration.deployment.burst DATA_DIRECTORY KEY
"""

from __future__ import annotations

import http.client
import json
import ssl
import sys
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

import grpc

from hsm_pool.client import calls, tokens
from hsm_pool.client.connection import load_running
from hsm_pool.client.transport import channels

_SECONDS = 180


def over_rest(connection, key, token):
    context = ssl.create_default_context(cafile=connection.rest.ca_file)
    host = connection.rest.url.removeprefix("https://")
    body = json.dumps({"alg": "RS256", "value": "A" * 43})
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    clients = [http.client.HTTPSConnection(host, context=context, timeout=_SECONDS) for _ in range(600)]
    with ExitStack() as stack:
        for client in clients:
            stack.enter_context(closing(client)).connect()
            client.request("GET", "/_mhsm/ready")  # a connection without a request is soon closed
            client.getresponse().read()
        for client in clients:
            client.request("POST", f"/keys/{key}/sign?api-version=7.5", body, headers)
        return Counter(client.getresponse().status for client in clients)


def over_grpc(connection, key, token):
    call = calls.sign(f"keys/{key}", "RS256", bytes(32))
    with ExitStack() as stack:
        stubs = [
            call.stub(stack.enter_context(channel))
            for _ in range(2)
            for channel in channels.open_channels(connection, "application", token, grpc.secure_channel)
        ]
        pending = [stub.Sign.future(call.request, _SECONDS, wait_for_ready=True) for stub in stubs * 200]
        return Counter(each.code().name for each in pending)


def main(directory, key):
    connection = load_running(Path(directory))
    token = tokens.development_token(connection, "development")["access_token"]
    results = {
        "rest": over_rest(connection, key, token),
        "certificate": over_grpc(connection, key, None),
        "token": over_grpc(connection, key, token),
    }
    json.dump(results, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
