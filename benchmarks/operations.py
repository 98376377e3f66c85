"""The three benchmarked operations, and the calls that run them in a pool."""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
import os
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Literal

import grpc

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.request import Request
from hsm_pool.client.connection import Connection
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport import channels
from hsm_pool.common.network.inner_channels import DIRECT
from mhsm.crypto.v1 import crypto_pb2, crypto_pb2_grpc
from mhsm.keys.v1 import keys_pb2

Mode = Literal["unary", "batch", "stream", "stub", "client"]
"""``unary``, ``stub`` and ``client`` make one call per operation: with the typed client and streaming off,
with a generated stub, and with the typed client's defaults."""

PLAINTEXT_BYTES = 1024
STREAM_MESSAGES_IN_FLIGHT = 4
_CALL_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class Operation:
    """One kind of operation.

    Args:
        name: Its name in the report.
        key_id: The pool's key for it.
        algorithm: The pool's name for the algorithm.
        batch_items: Items per batch or stream message; this is the pool's limit.
        input_bytes: The size of the digest or plaintext.
    """

    name: str
    key_id: str
    algorithm: str
    batch_items: int
    input_bytes: int


OPERATIONS = {
    operation.name: operation
    for operation in (
        Operation("ES256 sign", "benchmark-p256", "ES256", 256, 32),
        Operation("PS256 sign", "benchmark-rsa-2048", "PS256", 32, 32),
        Operation("A256GCM encrypt 1 KiB", "benchmark-aes-256", "A256GCM", 256, PLAINTEXT_BYTES),
    )
}
ES256 = OPERATIONS["ES256 sign"]
_SIGN = "/mhsm.crypto.v1.CryptoService/Sign"
_GRPC_LOADS = ((ES256, 1, 1), (ES256, 16, 1), (ES256, 15, 3), (OPERATIONS["PS256 sign"], 16, 1))
"""An operation, the number of connections, and the number of partitions that they go to."""


def create_keys(pool: Pool) -> None:
    """Create the keys of all operations."""
    pool.create_key("benchmark-p256", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    pool.create_key("benchmark-rsa-2048", key_type=keys_pb2.KEY_TYPE_RSA, size_bits=2048)
    pool.create_key("benchmark-aes-256", key_type=keys_pb2.KEY_TYPE_OCT, size_bits=256)


def rest_request(operation: Operation, pool: BenchmarkPool) -> Request:
    """Return the request for one operation at the pool's URL."""
    action = "sign"
    if operation.algorithm == "A256GCM":
        action = "encrypt"
    value = base64.urlsafe_b64encode(os.urandom(operation.input_bytes)).rstrip(b"=").decode()
    request = pool.rest_requests()
    return request(f"keys/{operation.key_id}/{action}", {"alg": operation.algorithm, "value": value})


def grpc_loads(pool: BenchmarkPool) -> Iterator[tuple[str, Request, int]]:
    """Yield the name, request and number of connections of each load of single gRPC calls."""
    for (operation, connections, partitions), with_token in itertools.product(_GRPC_LOADS, (True, False)):
        interface = f"gRPC with a {'token' if with_token else 'certificate'}"
        yield (
            f"{operation.name}, {interface}, connections: {connections}, partitions: {partitions}",
            pool.grpc_request(_SIGN, _sign_request(operation), partitions, with_token=with_token),
            connections,
        )


def _sign_request(operation: Operation) -> crypto_pb2.SignRequest:
    return crypto_pb2.SignRequest(
        name=f"keys/{operation.key_id}", algorithm=operation.algorithm, digests=[os.urandom(32)]
    )


def call_of(operation: Operation, mode: Mode, pool: Pool) -> Callable[[], int]:
    """Return a function that makes one call and returns how many operations it did."""
    single = mode in {"unary", "client"}
    count = 1 if single else operation.batch_items
    name = f"keys/{operation.key_id}"
    if operation.algorithm == "A256GCM":
        items = [(os.urandom(PLAINTEXT_BYTES), b"")] * count
        if single:
            return lambda: bool(pool.encrypt(name, operation.algorithm, items[0][0]))
        return lambda: len(pool.encrypt_batch(name, operation.algorithm, items))
    digests = [hashlib.sha256(str(number).encode()).digest() for number in range(count)]
    if single:
        return lambda: bool(pool.sign(name, operation.algorithm, digests[0]))
    return lambda: len(pool.sign_batch(name, operation.algorithm, digests))


def stock_channel(connection: Connection) -> grpc.Channel:
    """Return a channel to all partitions, with the pool's settings for stock clients."""
    settings = connection.grpc
    assert settings is not None
    options = {**settings["channel_options"], "grpc.service_config": json.dumps(settings["service_config"])}
    credentials = channels.credentials(connection, "application")
    return grpc.secure_channel(settings["target"], credentials, [*options.items(), DIRECT])


def stub_call(operation: Operation, channel: grpc.Channel) -> Callable[[], int]:
    """Return a function that requests one signature in a unary call of the generated stub."""
    stub = crypto_pb2_grpc.CryptoServiceStub(channel)
    request = _sign_request(operation)
    return lambda: len(stub.Sign(request, timeout=_CALL_SECONDS).signatures)


def stream_counts(
    operation: Operation, pool: Pool, partition: int, wanted: Callable[[], bool]
) -> Iterator[int]:
    """Yield how many operations each message of one stream did, while more are wanted.

    Raises:
        RuntimeError: A message was refused.
    """
    name = f"keys/{operation.key_id}"
    if operation.algorithm == "A256GCM":
        plaintext = crypto_pb2.Plaintext(plaintext=os.urandom(PLAINTEXT_BYTES))
        request = crypto_pb2.StreamOperationsRequest(
            encrypt=crypto_pb2.EncryptRequest(
                name=name, algorithm=operation.algorithm, items=[plaintext] * operation.batch_items
            )
        )
    else:
        digests = [hashlib.sha256(str(number).encode()).digest() for number in range(operation.batch_items)]
        request = crypto_pb2.StreamOperationsRequest(
            sign=crypto_pb2.SignRequest(name=name, algorithm=operation.algorithm, digests=digests)
        )
    window = threading.Semaphore(STREAM_MESSAGES_IN_FLIGHT)

    def requests() -> Iterator[crypto_pb2.StreamOperationsRequest]:
        while wanted():
            if window.acquire(timeout=0.1):
                yield request

    for response in pool.stream(requests(), partition):
        window.release()
        if response.WhichOneof("result") == "error":
            raise RuntimeError(f"a batch on a stream was refused: {response.error.message}")
        yield len(response.sign.signatures) or len(response.encrypt.items)
