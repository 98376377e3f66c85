"""What the compatibility rules add to an ES256 signature over REST.

The rules cannot be switched off, and their cost is smaller than the noise of a request rate. So the code that
they add is timed in this process, and compared with the CPU time that a real partition spends on a signature.
"""

from __future__ import annotations

import base64
import json
import math
import time
from collections.abc import Callable
from contextlib import closing
from statistics import median
from types import SimpleNamespace
from typing import Any

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.request import Request, Sender
from hsm_pool.client import tokens
from hsm_pool.common.settings import PartitionSettings, load
from hsm_pool.partition.api.http.connection import Connection
from hsm_pool.partition.api.http.messages import HttpRequest
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.compat import guard
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.model import Curve, KeyPayload, KeyType
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Kind

SHARE_MAX = 0.03
_SIGN = "/mhsm.crypto.v1.CryptoService/Sign"
_KEY = "benchmark-p256"
_TARGET = f"/keys/{_KEY}/sign?api-version=2026-04-01"
_BODY = json.dumps({"alg": "ES256", "value": base64.urlsafe_b64encode(bytes(32)).decode()}).encode()
_VAULT = "rules"
_CONNECTIONS = 16
"""Signatures are cheapest under load, which makes the share of the rules largest."""
_CALLS = 50_000
"""More than a vault's budget, so the time for a vault includes recording the throttling finding."""


def measure(
    pool: BenchmarkPool, warm_up_seconds: float, seconds: float, rounds: int, say: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Return the CPU time of a signature and of its checks, for the Managed HSM and for a vault."""
    token = tokens.development_token(pool.connection, "development")["access_token"]
    pool.command("vault", "create", _VAULT)
    with pool.client() as client:
        client.create_key(_KEY, key_type="EC", curve="P-256", vault=_VAULT)
    endpoint, results = pool.connection.partitions[0].rest_endpoint, []
    with Sender() as sender:
        for target, vault in (("Managed HSM", ""), ("vault", _VAULT)):
            say(f"signatures in a {target}, and their checks, {rounds} rounds")
            host = f"{vault}.vault.localhost" if vault else "localhost"
            headers = (f"Authorization: Bearer {token}", "Content-Type: application/json", f"Host: {host}")
            request = Request(f"https://{endpoint}{_TARGET}", headers, pool.connection.client_ca_file, _BODY)
            sender.send(request, _CONNECTIONS, warm_up_seconds)
            signature_us, rules_us = [], []
            for _ in range(rounds):
                before = pool.partition_cpu_seconds()
                done = sender.send(request, _CONNECTIONS, seconds)
                signature_us.append(1e6 * (pool.partition_cpu_seconds() - before) / done)
                rules_us.append(_guard_us(pool, vault, host) + _header_us())
            shares = [added / (whole - added) for added, whole in zip(rules_us, signature_us, strict=True)]
            results.append(
                {
                    "target": target,
                    "signature_us": round(median(signature_us), 1),
                    "rules_us": round(median(rules_us), 2),
                    "share": round(median(shares), 4),
                    "share_max": SHARE_MAX,
                }
            )
    return results


class _OneKey(Compatibility):
    """Has no replica, and reports an HSM key for every name."""

    def stored_version(self, *_: Any) -> Any:
        return SimpleNamespace(version_id="0" * 32, payload=KeyPayload(KeyType.EC, Curve.P256, 256))


def _guard_us(pool: BenchmarkPool, vault: str, host: str) -> float:
    """Return how much longer a route takes with its guard."""
    settings = load(PartitionSettings, pool.directory / "nodes/0/partition.json")
    caller = Caller("token/benchmark", Kind.CLIENT, audience="https://vault.azure.net" if vault else "")
    record = Operation("KeySign", caller.uri, algorithm="ES256")
    call = Call(caller, OPERATIONS[_SIGN], record, Deadline(math.inf), vault=vault)
    call.select_object(_KEY, "0" * 32)
    http = HttpRequest("POST", _TARGET, {"host": host, "content-type": "application/json"}, _BODY)
    request, response = RestCall(http, call, {"name": _KEY}), Response({})
    route = Route("POST", "/keys/<name>/sign", _SIGN, lambda _: response)
    partition: Any = SimpleNamespace(settings=settings)
    with closing(_OneKey(partition)) as compatibility:
        services: Any = SimpleNamespace(compatibility=compatibility, backups=None)
        (guarded,) = (guard.guard_vault if vault else guard.guard_hsm)(services, [route])
        return _time_us(guarded.handle, request) - _time_us(route.handle, request)


def _header_us() -> float:
    """Return how much longer the server takes to store Content-Type than to skip a header."""
    listener: Any = None
    connection = Connection(listener)

    def receive(name: bytes) -> None:
        connection._head_bytes = 0
        connection.on_header(name, b"application/json")

    return _time_us(receive, b"Content-Type") - _time_us(receive, b"Accept-Charsets")


def _time_us(function: Callable[[Any], object], argument: object) -> float:
    began = time.process_time()
    for _ in range(_CALLS):
        function(argument)
    return 1e6 * (time.process_time() - began) / _CALLS
