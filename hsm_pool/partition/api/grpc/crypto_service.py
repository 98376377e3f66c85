"""gRPC adapter for :mod:`hsm_pool.partition.services.keys.crypto` and secure key wrapping."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Generic, TypeVar

from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.grpc import convert
from hsm_pool.partition.api.grpc.contract_errors import contract_errors
from hsm_pool.partition.api.grpc.errors import error_status
from hsm_pool.partition.api.grpc.injected_faults import resource_of
from hsm_pool.partition.services.keys.crypto import Ciphertext, Crypto, EncryptedData, Plaintext, Use
from hsm_pool.partition.services.keys.secure_wrap import SecureWraps
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.error_translation import Translate
from hsm_pool.partition.services.pipeline.operations import audit_name
from hsm_pool.partition.services.testing.fault_injector import FaultInjector
from mhsm.crypto.v1 import crypto_pb2

M = TypeVar("M")  # a message
I = TypeVar("I")  # noqa: E741 - an item

_SERVICE = "/mhsm.crypto.v1.CryptoService/"
_UsesKey = (
    crypto_pb2.SignRequest
    | crypto_pb2.VerifyRequest
    | crypto_pb2.EncryptRequest
    | crypto_pb2.EncryptWithIvRequest
    | crypto_pb2.DecryptRequest
    | crypto_pb2.DecryptWithIvRequest
    | crypto_pb2.WrapKeyRequest
    | crypto_pb2.UnwrapKeyRequest
    | crypto_pb2.SecureWrapKeyRequest
    | crypto_pb2.SecureUnwrapKeyRequest
)


@contract_errors
class CryptoService:
    StreamCalls = None
    """:mod:`~hsm_pool.partition.api.grpc.call_streams` serves this method. The attribute exists only because
    the generated registration code looks it up.
    """

    def __init__(
        self,
        crypto: Crypto,
        secure_wraps: SecureWraps,
        translate: Translate,
        faults: FaultInjector | None = None,
    ) -> None:
        self._faults = faults
        self._crypto = crypto
        self._secure_wraps = secure_wraps
        self._translate = translate

    def Sign(self, request: crypto_pb2.SignRequest, call: Call) -> crypto_pb2.SignResponse:
        outcome = self._crypto.sign(call, _use(call, request), request.digests)
        return crypto_pb2.SignResponse(name=convert.version_path(outcome.version), signatures=outcome.results)

    def Verify(self, request: crypto_pb2.VerifyRequest, call: Call) -> crypto_pb2.VerifyResponse:
        items = _Converted(request.items, lambda item: (item.digest, item.signature))
        outcome = self._crypto.verify(call, _use(call, request), items)
        return crypto_pb2.VerifyResponse(name=convert.version_path(outcome.version), valid=outcome.results)

    def Encrypt(self, request: crypto_pb2.EncryptRequest, call: Call) -> crypto_pb2.EncryptResponse:
        outcome = self._crypto.encrypt(call, _use(call, request), _Converted(request.items, _plaintext))
        items = _encrypted(request.items, outcome.results)
        return crypto_pb2.EncryptResponse(name=convert.version_path(outcome.version), items=items)

    def EncryptWithIv(
        self, request: crypto_pb2.EncryptWithIvRequest, call: Call
    ) -> crypto_pb2.EncryptWithIvResponse:
        outcome = self._crypto.encrypt_with_iv(
            call, _use(call, request), _Converted(request.items, _plaintext)
        )
        items = _encrypted(request.items, outcome.results)
        return crypto_pb2.EncryptWithIvResponse(name=convert.version_path(outcome.version), items=items)

    def Decrypt(self, request: crypto_pb2.DecryptRequest, call: Call) -> crypto_pb2.DecryptResponse:
        items = _Converted(request.items, _ciphertext)
        outcome = self._crypto.decrypt(call, _use(call, request), items)
        return crypto_pb2.DecryptResponse(
            name=convert.version_path(outcome.version), plaintexts=outcome.results
        )

    def DecryptWithIv(
        self, request: crypto_pb2.DecryptWithIvRequest, call: Call
    ) -> crypto_pb2.DecryptWithIvResponse:
        outcome = self._crypto.decrypt_with_iv(
            call, _use(call, request), _Converted(request.items, _ciphertext)
        )
        return crypto_pb2.DecryptWithIvResponse(
            name=convert.version_path(outcome.version), plaintexts=outcome.results
        )

    def WrapKey(self, request: crypto_pb2.WrapKeyRequest, call: Call) -> crypto_pb2.WrapKeyResponse:
        outcome = self._crypto.wrap_key(call, _use(call, request), request.keys)
        return crypto_pb2.WrapKeyResponse(
            name=convert.version_path(outcome.version), wrapped_keys=outcome.results
        )

    def UnwrapKey(self, request: crypto_pb2.UnwrapKeyRequest, call: Call) -> crypto_pb2.UnwrapKeyResponse:
        outcome = self._crypto.unwrap_key(call, _use(call, request), request.wrapped_keys)
        return crypto_pb2.UnwrapKeyResponse(name=convert.version_path(outcome.version), keys=outcome.results)

    def SecureWrapKey(
        self, request: crypto_pb2.SecureWrapKeyRequest, call: Call
    ) -> crypto_pb2.SecureWrapKeyResponse:
        version, wrapped = self._secure_wraps.wrap(call, _use(call, request))
        return crypto_pb2.SecureWrapKeyResponse(name=convert.version_path(version), wrapped_key=wrapped)

    def SecureUnwrapKey(
        self, request: crypto_pb2.SecureUnwrapKeyRequest, call: Call
    ) -> crypto_pb2.SecureUnwrapKeyResponse:
        unwrapped = self._secure_wraps.unwrap(
            call,
            _use(call, request),
            request.wrapped_key,
            request.target_attestation_token,
            convert.RELEASE_FORMAT,
        )
        return crypto_pb2.SecureUnwrapKeyResponse(
            name=convert.version_path(unwrapped.version), value=unwrapped.jws
        )

    def GetRandomBytes(
        self, request: crypto_pb2.GetRandomBytesRequest, call: Call
    ) -> crypto_pb2.GetRandomBytesResponse:
        return crypto_pb2.GetRandomBytesResponse(random_bytes=self._crypto.random_bytes(call, request.count))

    def StreamOperations(
        self, requests: Iterator[crypto_pb2.StreamOperationsRequest], call: Call
    ) -> Iterator[crypto_pb2.StreamOperationsResponse]:
        for request in requests:
            response = crypto_pb2.StreamOperationsResponse(correlation_id=request.correlation_id)
            try:
                self._dispatch(request, response, call)
            except Exception as error:
                if call.record.fault and call.record.fault.connection_reset:
                    raise  # a broken connection ends the stream
                failure = self._translate(error, "StreamOperations", call.record)
                call.record.refused(failure.code, failure.reason)
                response.error.CopyFrom(error_status(failure))
            yield response

    def _dispatch(
        self,
        request: crypto_pb2.StreamOperationsRequest,
        response: crypto_pb2.StreamOperationsResponse,
        call: Call,
    ) -> None:
        """Run the operation in one stream message by calling the unary method for that operation.

        The audit record and injected faults use the name of that unary method.
        """
        kind = request.WhichOneof("operation")
        if kind is None:
            raise InvalidField("the stream message must have its 'operation' field set", field="operation")
        method = "".join(word.capitalize() for word in kind.split("_"))
        call.record.name = audit_name(_SERVICE + method)
        operation = getattr(request, kind)
        if self._faults:
            self._faults.inject(call, partial(resource_of, operation), _SERVICE + method)
        result = getattr(self, method)(operation, call)
        getattr(response, kind).CopyFrom(result)


class _Converted(Generic[M, I]):
    """A lazy view of the items in a batch request. Each protobuf item is converted only when it is read.

    The batch's length can therefore be checked, and an oversized batch rejected, before any conversion.
    """

    def __init__(self, messages: Sequence[M], convert_one: Callable[[M], I]) -> None:
        self._messages = messages
        self._convert_one = convert_one

    def __len__(self) -> int:
        return len(self._messages)

    def __iter__(self) -> Iterator[I]:
        return map(self._convert_one, self._messages)


def _plaintext(item: crypto_pb2.Plaintext) -> Plaintext:
    return Plaintext(item.plaintext, item.additional_data, item.initialization_vector)


def _encrypted(
    items: Sequence[crypto_pb2.Plaintext], results: Sequence[EncryptedData]
) -> list[crypto_pb2.Ciphertext]:
    return [
        crypto_pb2.Ciphertext(
            ciphertext=data.ciphertext,
            initialization_vector=data.initialization_vector,
            authentication_tag=data.authentication_tag,
            additional_data=item.additional_data,
        )
        for item, data in zip(items, results, strict=True)
    ]


def _ciphertext(item: crypto_pb2.Ciphertext) -> Ciphertext:
    data = EncryptedData(item.ciphertext, item.initialization_vector, item.authentication_tag)
    return Ciphertext(data, item.additional_data)


def _use(call: Call, request: _UsesKey) -> Use:
    return Use(convert.select_key(call, request.name), request.algorithm)
