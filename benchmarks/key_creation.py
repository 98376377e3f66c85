"""Creates P-256 keys over REST, with the same HTTP client for a pool and for Vault."""

from __future__ import annotations

import http.client
import ssl
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import count
from typing import Any, Protocol
from urllib.parse import urlsplit

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.request import Request
from benchmarks.summaries import percentile, summary
from hsm_pool.limits import PARTITIONS

_WRITERS = 8
_CALL_SECONDS = 30.0
_CONNECTION_ATTEMPTS = 100


class Server(Protocol):
    """A pool or Vault, as a REST client sees it."""

    def connect_writer(self, number: int) -> http.client.HTTPSConnection:
        """Return an open connection for the writer with this number."""

    def create_key_request(self) -> Callable[[str], Request]:
        """Return a function that builds the request to create a key, given the key's name."""


@dataclass(frozen=True, slots=True)
class Sample:
    """The result of one measurement."""

    per_second: float
    latencies_ms: Sequence[float] = ()


class PoolUrl:
    """The pool's one URL. The kernel assigns each connection to a random partition.

    A writer reconnects until it reaches partition ``number % 3``, so that every round has the same spread.
    The TLS certificate identifies the partition.

    Raises:
        RuntimeError: The partitions do not have distinct certificates.
    """

    def __init__(self, pool: BenchmarkPool) -> None:
        rest = pool.connection.rest
        assert rest is not None
        self._pool = pool
        self._url = rest.url
        self._tls = ssl.create_default_context(cafile=rest.ca_file)
        self._certificates = []
        for partition in pool.connection.partitions:
            with closing(self._connect(f"https://{partition.rest_endpoint}")) as connection:
                self._certificates.append(_certificate(connection))
        if len(set(self._certificates)) != PARTITIONS:
            raise RuntimeError("the partitions must have distinct TLS certificates")

    def connect_writer(self, number: int) -> http.client.HTTPSConnection:
        """Return a connection through the pool's URL to partition ``number % 3``.

        Raises:
            RuntimeError: No connection reached that partition.
        """
        partition = number % PARTITIONS
        for _ in range(_CONNECTION_ATTEMPTS):
            connection = self._connect(self._url)
            if _certificate(connection) == self._certificates[partition]:
                return connection
            connection.close()
        raise RuntimeError(f"partition {partition} accepts no connections at the pool's URL")

    def create_key_request(self) -> Callable[[str], Request]:
        """Return a function that builds the request to create a key, given the key's name."""
        request = self._pool.rest_requests()
        return lambda name: request(f"keys/{name}/create", {"kty": "EC-HSM", "crv": "P-256"})

    def _connect(self, url: str) -> http.client.HTTPSConnection:
        connection = http.client.HTTPSConnection(
            urlsplit(url).netloc, timeout=_CALL_SECONDS, context=self._tls
        )
        connection.connect()
        connection.auto_open = 0  # a silent reconnection could reach another partition
        return connection


def eight_writers(server: Server, keys: int) -> Sample:
    """Measure eight writers, each on its own connection. Each creates about a third of ``keys``."""
    return _measure(server, [[number] for number in range(_WRITERS)], _WRITERS * keys // 3)


def one_writer(server: Server, keys: int) -> Sample:
    """Measure one writer that stays on one connection.

    The rate depends on whether the partition's etcd member is the leader, so each partition gets a third of
    the keys.
    """
    samples = [_measure(server, [[number]], keys // PARTITIONS) for number in range(PARTITIONS)]
    seconds = sum(len(sample.latencies_ms) / sample.per_second for sample in samples)
    latencies_ms = [latency for sample in samples for latency in sample.latencies_ms]
    return Sample(per_second=len(latencies_ms) / seconds, latencies_ms=latencies_ms)


def rotating_writer(server: Server, keys: int) -> Sample:
    """Measure one writer that sends each request to the next partition."""
    return _measure(server, [range(PARTITIONS)], keys)


def summarize(samples: Sequence[Sample]) -> dict[str, Any]:
    """Return the rates of several rounds, and the latencies of all their requests."""
    result: dict[str, Any] = {"per_second": summary([sample.per_second for sample in samples])}
    if latencies := [latency for sample in samples for latency in sample.latencies_ms]:
        result["p50_ms"] = round(percentile(latencies, 0.5), 1)
        result["p99_ms"] = round(percentile(latencies, 0.99), 1)
    return result


def _measure(server: Server, writers: Sequence[Sequence[int]], keys: int) -> Sample:
    """Create ``keys`` keys in total. Each writer is given as the numbers of the connections that it uses."""
    request_for = server.create_key_request()
    latencies_ms: list[float] = []

    def create(connection: http.client.HTTPSConnection) -> None:
        request = request_for(uuid.uuid4().hex)
        began = time.monotonic()
        _send(connection, request)
        latencies_ms.append((time.monotonic() - began) * 1000)

    def write(connections: list[http.client.HTTPSConnection], key_numbers: Iterator[int]) -> None:
        while (number := next(key_numbers)) < keys:
            create(connections[number % len(connections)])

    with ExitStack() as stack:
        connected = [
            [stack.enter_context(closing(server.connect_writer(number))) for number in numbers]
            for numbers in writers
        ]
        threads = stack.enter_context(ThreadPoolExecutor(len(writers)))
        for connections in connected:  # the warm-up also wakes an idle pool
            for connection in connections:
                create(connection)
        latencies_ms.clear()
        key_numbers = count()  # shared, so that all writers stay busy until the end
        began = time.monotonic()
        for writer in [threads.submit(write, connections, key_numbers) for connections in connected]:
            writer.result()
        return Sample(per_second=keys / (time.monotonic() - began), latencies_ms=latencies_ms)


def _send(connection: http.client.HTTPSConnection, request: Request) -> None:
    url = urlsplit(request.url)
    headers = dict(header.split(": ", 1) for header in request.headers)
    connection.request("POST", url._replace(scheme="", netloc="").geturl(), request.body, headers)
    response = connection.getresponse()
    body = response.read()
    if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
        raise RuntimeError(f"key creation failed with status {response.status}: {body[:300]!r}")


def _certificate(connection: http.client.HTTPSConnection) -> bytes | None:
    assert isinstance(connection.sock, ssl.SSLSocket)
    return connection.sock.getpeercert(binary_form=True)
