"""Gateway overhead: the same REST sign request, direct and through the gateway, alternating in one run."""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable
from statistics import median
from typing import Any

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.request import Request, Sender
from benchmarks.summaries import summary
from hsm_pool.client import development_client, tokens

CONNECTIONS = (1, 16)
_PATH = "/keys/benchmark-p256/sign?api-version=2026-04-01"


def measure(
    pool: BenchmarkPool, warm_up_seconds: float, seconds: float, rounds: int, say: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Return both rates for each number of connections, and the median ratio of a round."""
    connection = pool.connection
    rest, gateway = connection.rest, connection.gateway
    assert rest is not None
    assert gateway is not None
    token = tokens.development_token(connection, development_client.NAME)["access_token"]
    headers = (f"Authorization: Bearer {token}", "Content-Type: application/json")
    body = json.dumps({"alg": "ES256", "value": base64.urlsafe_b64encode(bytes(32)).decode()}).encode()
    requests = {
        "direct": Request(rest.url + _PATH, headers, rest.ca_file, body),
        "gateway": Request(gateway.hsm_url + _PATH, headers, gateway.ca_file, body, gateway.proxy_url),
    }
    results = []
    with Sender() as sender:
        for connections in CONNECTIONS:
            say(f"signatures on {connections} connections, directly and through the gateway, {rounds} rounds")
            rates: dict[str, list[float]] = {name: [] for name in requests}
            for number in range(rounds):
                # The order alternates, so that a drift of the machine favors neither.
                for name in sorted(requests, reverse=bool(number % 2)):
                    sender.send(requests[name], connections, warm_up_seconds)
                    began = time.monotonic()
                    done = sender.send(requests[name], connections, seconds)
                    rates[name].append(done / (time.monotonic() - began))
            pairs = zip(rates["gateway"], rates["direct"], strict=True)
            ratio = round(median(relayed / direct for relayed, direct in pairs), 2)
            results.append(
                {"connections": connections, "ratio": ratio} | {n: summary(r) for n, r in rates.items()}
            )
    return results
