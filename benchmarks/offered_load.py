"""Load generator processes that send batches of sign requests, in a closed loop or at a fixed rate.

They share the machine with the pool, so they must be cheap. Requests are sent with libcurl (gRPC over HTTP/2,
see gRPC's PROTOCOL-HTTP2.md), which uses half the CPU time of gRPC's Python client.
"""

from __future__ import annotations

import base64
import multiprocessing
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from multiprocessing.connection import Connection as Pipe
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pycurl
from google.rpc import error_details_pb2, status_pb2

from hsm_pool.client import calls
from hsm_pool.client.connection import load_connection
from hsm_pool.limits import PARTITIONS
from mhsm.crypto.v1 import crypto_pb2

ITEMS = 32
"""Signatures of a batch."""
KEY = "benchmark-rsa-4096"

_CALL_SECONDS = 5
_WAITING_MAX = 4_000
"""The limit on in-flight calls per process; further calls are counted but not sent."""
_REJECTIONS_PER_POLL = 50
"""The retry delay is parsed for one in this many rejected calls."""
_OK, _RESOURCE_EXHAUSTED = b"0", b"8"
_WAIT_SECONDS = 0.02
_PAUSE_SECONDS = 0.005
"""The polling interval; responses that arrive meanwhile are read together."""


@dataclass(slots=True)
class Outcome:
    """The calls that one process sent, and their outcomes."""

    offered: int = 0
    not_offered: int = 0
    done: int = 0
    refused: int = 0
    failed: int = 0
    late: int = 0
    """Done after the measured time."""
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    latencies_ms: list[float] = field(default_factory=list)
    retry_ms: list[float] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Load:
    """One process's load: closed-loop callers, or a fixed rate of calls."""

    client: str
    seconds: float
    callers: int = 0
    """Callers per partition."""
    calls_per_second: float = 0.0


class _Call:
    """A reusable request, and its latest result."""

    def __init__(self, url: str, files: dict[int, str], body: bytes) -> None:
        self.handle = handle = pycurl.Curl()
        self.began = 0.0
        self.status = b""
        self.details = b""
        handle.setopt(pycurl.URL, url)
        for option, file in files.items():
            handle.setopt(option, file)
        handle.setopt(pycurl.HTTP_VERSION, pycurl.CURL_HTTP_VERSION_2TLS)
        handle.setopt(pycurl.PIPEWAIT, 1)
        handle.setopt(pycurl.NOSIGNAL, 1)
        handle.setopt(
            pycurl.HTTPHEADER,
            ["content-type: application/grpc", "te: trailers", f"grpc-timeout: {_CALL_SECONDS}S", "expect:"],
        )
        handle.setopt(pycurl.POSTFIELDS, body)
        handle.setopt(pycurl.TIMEOUT, 2 * _CALL_SECONDS)
        handle.setopt(pycurl.HEADERFUNCTION, self._header)
        handle.setopt(pycurl.WRITEFUNCTION, len)

    def _header(self, line: bytes) -> None:
        if line.startswith(b"grpc-status: "):
            self.status = line[13:].strip()
        elif line.startswith(b"grpc-status-details-bin: "):
            self.details = line[25:].strip()

    def retry_ms(self) -> float:
        """Return the retry delay of the error response."""
        encoded = self.details + b"=" * (-len(self.details) % 4)
        status = status_pb2.Status.FromString(base64.b64decode(encoded))
        retry = error_details_pb2.RetryInfo()
        assert any(detail.Unpack(retry) for detail in status.details), unquote(status.message)
        return float(retry.retry_delay.ToMilliseconds())


class _Sender:
    """Sends calls over one connection per partition, and records their outcomes."""

    def __init__(self, directory: Path, client: str) -> None:
        connection = load_connection(directory)
        identity = connection.clients[client]
        self._files = {
            pycurl.CAINFO: connection.client_ca_file,
            pycurl.SSLCERT: identity.certificate_file,
            pycurl.SSLKEY: identity.key_file,
        }
        call = calls.sign_batch(f"keys/{KEY}", "RS256", [os.urandom(32) for _ in range(ITEMS)])
        encoded = call.request.SerializeToString()
        self._body = b"\0" + len(encoded).to_bytes(4, "big") + encoded
        service = crypto_pb2.DESCRIPTOR.services_by_name["CryptoService"].full_name
        self._urls = [f"https://{entry.endpoint}/{service}/{call.method}" for entry in connection.partitions]
        self._idle: list[list[_Call]] = [[] for _ in self._urls]
        self._multi = pycurl.CurlMulti()
        self._multi.setopt(pycurl.M_PIPELINING, pycurl.PIPE_MULTIPLEX)
        self._multi.setopt(pycurl.M_MAX_HOST_CONNECTIONS, 1)
        self._in_flight: dict[pycurl.Curl, tuple[int, _Call]] = {}
        self.outcome = Outcome()

    @property
    def waiting(self) -> int:
        """The number of calls in flight."""
        return len(self._in_flight)

    def send(self, partition: int) -> None:
        """Begin a call."""
        idle = self._idle[partition]
        call = idle.pop() if idle else _Call(self._urls[partition], self._files, self._body)
        call.began, call.status = time.monotonic(), b""
        self.outcome.offered += 1
        self._in_flight[call.handle] = partition, call
        self._multi.add_handle(call.handle)

    def work(self, on_response: Callable[[int], None] = lambda _partition: None) -> None:
        """Do pending I/O and call ``on_response`` for each response; wait briefly if there is none."""
        self._multi.perform()
        left = 1
        while left:
            left, succeeded, failed = self._multi.info_read()
            for handle in (*succeeded, *(entry[0] for entry in failed)):
                partition, call = self._in_flight.pop(handle)
                self._multi.remove_handle(handle)
                self._note(call)
                self._idle[partition].append(call)
                on_response(partition)
        self._multi.select(_WAIT_SECONDS)
        time.sleep(_PAUSE_SECONDS)

    def _note(self, call: _Call) -> None:
        outcome = self.outcome
        if call.status == _OK:
            outcome.done += 1
            outcome.latencies_ms.append((time.monotonic() - call.began) * 1000)
        elif call.status == _RESOURCE_EXHAUSTED:
            outcome.refused += 1
            if outcome.refused % _REJECTIONS_PER_POLL == 1:
                outcome.retry_ms.append(call.retry_ms())
        else:
            outcome.failed += 1


def _closed(sender: _Sender, load: Load) -> None:
    end = time.monotonic() + load.seconds
    for partition in range(PARTITIONS):
        for _ in range(load.callers):
            sender.send(partition)

    def again(partition: int) -> None:
        if time.monotonic() < end:
            sender.send(partition)

    while sender.waiting:
        sender.work(again)


def _open(sender: _Sender, load: Load) -> None:
    outcome, number = sender.outcome, 0
    began = time.monotonic()
    while (now := time.monotonic()) < began + load.seconds:
        due = int((now - began) * load.calls_per_second)
        while number < due:
            number += 1
            if sender.waiting < _WAITING_MAX:
                sender.send(number % PARTITIONS)
            else:
                outcome.not_offered += 1
        sender.work()
    done_in_time, outcome.seconds = outcome.done, time.monotonic() - began
    while sender.waiting:
        sender.work()
    outcome.late, outcome.done = outcome.done - done_in_time, done_in_time


def _process(pipe: Pipe, directory: Path, load: Load) -> None:
    sender = _Sender(directory, load.client)
    for partition in range(PARTITIONS):
        sender.send(partition)
    while sender.waiting:
        sender.work()
    sender.outcome = Outcome()
    pipe.send("ready")
    pipe.recv()
    began, cpu_began = time.monotonic(), time.process_time()
    (_closed if load.callers else _open)(sender, load)
    outcome = sender.outcome
    outcome.seconds = outcome.seconds or time.monotonic() - began
    outcome.cpu_seconds = time.process_time() - cpu_began
    pipe.send(outcome)


def offered(directory: Path, loads: list[Load]) -> list[Outcome]:
    """Run the loads concurrently in separate processes; return the outcome of each.

    Args:
        directory: The data directory of a pool that has the key :data:`KEY`.
        loads: One per process.
    """
    context = multiprocessing.get_context("spawn")
    pipes: list[Pipe] = []
    processes: list[BaseProcess] = []
    for load in loads:
        own, other = context.Pipe()
        process = context.Process(target=_process, args=(other, directory, load), daemon=True)
        process.start()
        other.close()
        pipes.append(own)
        processes.append(process)
    try:
        for pipe in pipes:
            _received(pipe, 60.0)
        for pipe in pipes:
            pipe.send("go")
        return [_received(pipe, load.seconds + 60.0) for pipe, load in zip(pipes, loads, strict=True)]
    finally:
        for started in processes:
            started.join(10.0)
            if started.is_alive():
                started.terminate()


def _received(pipe: Pipe, seconds: float) -> Any:
    if not pipe.poll(seconds):
        raise RuntimeError("a client process did not respond")
    return pipe.recv()
