"""Each message of a stream is handled independently by the real interceptor."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import grpc
import pytest

from hsm_pool.partition.api.grpc.crypto_service import CryptoService
from hsm_pool.partition.api.grpc.interceptor import PipelineInterceptor
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.core.commands import CreateVault
from hsm_pool.partition.core.model import AccessPolicy, Curve, KeyOperation, KeyType, VaultRecord
from hsm_pool.partition.crypto.key_generation import generate
from hsm_pool.partition.observability.calls import CallObserver
from hsm_pool.partition.services.keys.crypto import Crypto
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.error_translation import to_typed_error
from hsm_pool.partition.services.pipeline.operations import Kind
from mhsm.crypto.v1 import crypto_pb2
from tests.support.pipelines import pipeline_without_roles
from tests.support.served import Served

WHO = "client/somebody"
METHOD = "/mhsm.crypto.v1.CryptoService/StreamOperations"


class Stream:
    """Streams to two keys of the same name, in a vault and outside it, and records the call metrics."""

    def __init__(self, directory: Path) -> None:
        served = Served()
        policy = AccessPolicy(WHO, ("keys/all",))
        served.do(CreateVault(VaultRecord("kv1", 1, role_based=False, policies=(policy,))))
        served.assign_role(WHO, "Crypto User", "/")
        for key_id in ("a", "kv1/keys/a"):
            served.store_key(key_id, generate(KeyType.OCT, Curve.NONE, 256), (KeyOperation.ENCRYPT,))
        self.counted: list[str] = []
        self.log = AuditLog(directory, "spiffe://pool/partition/0", 0)
        nothing = cast("Any", None)
        durations: Any = SimpleNamespace(observe=lambda _, code, *__: self.counted.append(code))
        caller = Caller(f"spiffe://pool/{WHO}", Kind.CLIENT, principals=(WHO,))
        observer = CallObserver(durations, None)
        interceptor = PipelineInterceptor(
            pipeline_without_roles(self.log), lambda _: caller, observer, nothing, nothing
        )
        crypto = Crypto(cast("Any", SimpleNamespace(serving=lambda: served.serving)))
        service = CryptoService(crypto, nothing, to_typed_error)
        parse = crypto_pb2.StreamOperationsRequest.FromString
        self._handler = interceptor._stream(service.StreamOperations, parse, METHOD)

    def send(self, messages: Iterator[bytes]) -> Iterator[crypto_pb2.StreamOperationsResponse]:
        context = SimpleNamespace(
            invocation_metadata=lambda: (),
            peer=lambda: "ipv4:127.0.0.1:1",
            time_remaining=lambda: None,
            is_active=lambda: True,
            abort_with_status=lambda status: pytest.fail(f"ended with {status}"),
        )
        responses: Iterator[crypto_pb2.StreamOperationsResponse] = self._handler(messages, context)
        return responses


@pytest.fixture
def stream(tmp_path: Path) -> Iterator[Stream]:
    stream = Stream(tmp_path)
    yield stream
    stream.log.close()


def encrypt(name: str) -> bytes:
    request = crypto_pb2.EncryptRequest(name=name, algorithm="A256GCM", items=[crypto_pb2.Plaintext()])
    return crypto_pb2.StreamOperationsRequest(encrypt=request).SerializeToString()


def test_each_message_names_its_own_key(stream: Stream) -> None:
    """After a message for a vault key, the same name refers to the Managed HSM key again."""
    names = ["keys/a", "vaults/kv1/keys/a", "keys/a"]
    responses = stream.send(map(encrypt, names))
    assert [response.encrypt.name.partition("/versions/")[0] for response in responses] == names


def test_disconnect_between_messages_is_not_counted_as_a_failure(stream: Stream) -> None:
    """Otherwise metrics would show a failed call that lasted as long as the stream was idle."""

    def messages() -> Iterator[bytes]:
        yield encrypt("keys/a")
        raise grpc.RpcError  # how gRPC reports a disconnect

    assert len(list(stream.send(messages()))) == 1
    assert stream.counted == ["OK"]
