"""Use a pool with plain grpcio; see grpc.md. There is no retry code: the channel retries.

client.py DATA_DIR sign KEY FILE   create KEY, sign FILE, write KEY.der and KEY.sig
client.py DATA_DIR load [KEY]      create keys and sign, or only sign with KEY, until standard input closes
"""

import hashlib
import json
import os
import sys
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from google.rpc.error_details_pb2 import ErrorInfo
from grpc_status import rpc_status

from mhsm.crypto.v1 import crypto_pb2, crypto_pb2_grpc
from mhsm.keys.v1 import keys_pb2, keys_pb2_grpc

TIMEOUT_SECONDS = 60
WORKERS = 8
SIGNATURES_PER_KEY = 20


def connect(directory: Path) -> grpc.Channel:
    """Return a channel with the settings that the pool publishes."""
    if target := os.environ.get("MHSM_GRPC_TARGET"):  # the single gRPC port, with the files of --export-ca
        settings = json.loads((directory / "mhsm-grpc.json").read_text())
        credentials = grpc.composite_channel_credentials(
            grpc.ssl_channel_credentials((directory / "mhsm-ca.crt").read_bytes()),
            grpc.access_token_call_credentials(os.environ.get("MHSM_TOKEN", "")),
        )
    else:  # all partitions, with a client certificate from the data directory
        settings = json.loads((directory / "connection.json").read_text())["grpc"]
        target = settings["target"]
        credentials = grpc.ssl_channel_credentials(
            (directory / "pki/client-ca.crt").read_bytes(),
            (directory / "clients/application.key").read_bytes(),
            (directory / "clients/application.crt").read_bytes(),
        )
    options = settings["grpcio_short_keepalive_options"]  # for a link that responds within 0.5 s
    return grpc.secure_channel(target, credentials, list(options.items()))


def create_key(channel: grpc.Channel, key_id: str) -> keys_pb2.Key:
    """Create a P-256 key; fail if it exists. The request ID makes a retry safe."""
    request = keys_pb2.CreateKeyRequest(
        key_id=key_id,
        key_type="KEY_TYPE_EC",
        curve="CURVE_P256",
        must_not_exist=True,
        request_id=str(uuid.uuid4()),
    )
    return keys_pb2_grpc.KeyServiceStub(channel).CreateKey(request, timeout=TIMEOUT_SECONDS).key


def sign(channel: grpc.Channel, name: str, data: bytes) -> bytes:
    """Return an ES256 signature as r || s."""
    request = crypto_pb2.SignRequest(name=name, algorithm="ES256", digests=[hashlib.sha256(data).digest()])
    return crypto_pb2_grpc.CryptoServiceStub(channel).Sign(request, timeout=TIMEOUT_SECONDS).signatures[0]


def to_der(signature: bytes) -> bytes:
    """Convert a P-256 signature from r || s to the DER that OpenSSL expects."""
    body = b""
    for half in (signature[:32], signature[32:]):
        number = int.from_bytes(half, "big")
        size = number.bit_length() // 8 + 1  # leaves room for the sign bit
        body += bytes([0x02, size]) + number.to_bytes(size, "big")
    return bytes([0x30, len(body)]) + body


def describe(error: grpc.RpcError) -> str:
    """Return the status code and the pool's reason; errors of gRPC itself have only a message."""
    status, info = rpc_status.from_call(error), ErrorInfo()
    typed = status is not None and any(detail.Unpack(info) for detail in status.details)
    return f"{error.code().name}: {info.reason if typed else error.details()}"


def sign_file(channel: grpc.Channel, key_id: str, file: str) -> None:
    """Sign a file with a new key, then show a typed error."""
    data = Path(file).read_bytes()
    key = create_key(channel, key_id)
    signature = to_der(sign(channel, key.name, data))
    for suffix, content in ((".der", key.public_key_der), (".sig", signature)):
        with Path(key_id + suffix).open("xb") as output:
            output.write(content)
    print("signed with", key.name)
    try:
        sign(channel, "keys/no-such-key", data)
    except grpc.RpcError as error:
        print("expected error:", describe(error))


def load(channel: grpc.Channel, key_id: str = "") -> None:
    """Print the counts for each line of standard input, and once more when it closes."""
    counts, lock, stop = Counter(keys=0, signatures=0), threading.Lock(), threading.Event()

    def count(outcome: str) -> None:
        with lock:
            counts[outcome] += 1

    def work() -> None:
        while not stop.is_set():
            try:
                if key_id:
                    sign(channel, f"keys/{key_id}", b"load")
                    count("signatures")
                    continue
                key = create_key(channel, f"load-python-{uuid.uuid4()}")
                count("keys")
                for _ in range(SIGNATURES_PER_KEY):
                    sign(channel, key.name, b"load")
                    count("signatures")
            except grpc.RpcError as error:
                count(describe(error))

    with ThreadPoolExecutor(WORKERS) as threads:
        workers = [threads.submit(work) for _ in range(WORKERS)]
        try:
            for _ in sys.stdin:
                with lock:
                    print(json.dumps(counts), flush=True)
        finally:
            stop.set()
    for worker in workers:
        worker.result()
    print(json.dumps(counts))


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case [directory, "sign", key_id, file]:
                sign_file(connect(Path(directory)), key_id, file)
            case [directory, "load", *key] if len(key) <= 1:
                load(connect(Path(directory)), *key)
            case _:
                sys.exit("usage: client.py DATA_DIR (sign KEY FILE | load [KEY])")
    except grpc.RpcError as error:
        sys.exit(describe(error))
    except OSError as error:
        sys.exit(str(error))
