"""Batched cryptographic operations: sign, verify, encrypt, decrypt, wrap and unwrap.

Results are returned only if the key and the caller's roles did not change during the operation. This keeps
the operations linearizable (guarantee G2).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Generic, Protocol, TypeVar

from hsm_pool import limits
from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.algorithms import Algorithm
from hsm_pool.errors import InvalidField, NotFresh, PayloadTooLarge, RequestError
from hsm_pool.partition.audit.record import CheckedAccess
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.keys import key_use
from hsm_pool.partition.core.model import KeyOperation, KeyPayload, KeyType, ObjectVersion
from hsm_pool.partition.core.state import View
from hsm_pool.partition.crypto import operations
from hsm_pool.partition.crypto.loaded_keys import LoadedKey
from hsm_pool.partition.crypto.operations import EncryptedData as EncryptedData  # noqa: PLC0414 - exported
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.compat import budgets
from hsm_pool.partition.services.keys import batch_items
from hsm_pool.partition.services.keys.external.external_keys import ExternalKeys
from hsm_pool.partition.services.pipeline import named_objects
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference

_PRIVATE = frozenset({KeyOperation.SIGN, KeyOperation.DECRYPT, KeyOperation.UNWRAP_KEY})
_SLOW = frozenset({KeyType.RSA, KeyType.AKP})
"""Key types whose private-key operations take longer than offloading the call to a worker thread."""
_SHORT_BITS = 2048
"""The largest RSA key size whose operations take less than a millisecond."""

I = TypeVar("I")  # noqa: E741 - an item
O = TypeVar("O")  # noqa: E741 - its result
I_co = TypeVar("I_co", covariant=True)


class Batch(Protocol[I_co]):
    """The items of a batch request, which are converted from the API's format only when they are iterated.

    This lets the service validate the request, for which it needs only the number of items, before any item
    is converted.
    """

    def __len__(self) -> int:
        """Return the number of items."""

    def __iter__(self) -> Iterator[I_co]:
        """Yield the items in request order."""


@dataclass(slots=True)
class Use:
    """The key and algorithm for a batch of operations."""

    key: ObjectReference
    algorithm: str
    """The algorithm's Azure name, such as RS256."""
    may_omit_algorithm: bool = False
    """Whether an empty name selects the only algorithm of an AKP key."""


@dataclass(slots=True)
class BatchResult(Generic[O]):
    version: ObjectVersion
    """The version that was used."""
    results: list[O]


@dataclass(slots=True)
class _Usable:
    """A cached authorization result: a key version that the caller may use for an operation."""

    version: ObjectVersion
    checked: CheckedAccess
    throttling_units: int
    algorithms: dict[str, Algorithm] = field(default_factory=dict)
    """The algorithms already validated for this version and operation, by name."""


@dataclass(frozen=True, slots=True)
class Plaintext:
    plaintext: bytes
    additional_data: bytes = b""
    initialization_vector: bytes = b""
    """Empty to have the partition generate one."""


@dataclass(frozen=True, slots=True)
class Ciphertext:
    data: EncryptedData
    additional_data: bytes = b""


class Crypto:
    def __init__(self, partition: Partition, external_keys: ExternalKeys | None = None) -> None:
        self._partition = partition
        self._external_keys = external_keys or ExternalKeys(partition)

    def sign(self, call: Call, use: Use, digests: Batch[bytes]) -> BatchResult[bytes]:
        return self._run(call, use, KeyOperation.SIGN, digests, operations.sign)

    def verify(self, call: Call, use: Use, items: Batch[tuple[bytes, bytes]]) -> BatchResult[bool]:
        """Verify (digest, signature) pairs. An invalid signature gives False instead of an error."""

        def verify(key: LoadedKey, algorithm: Algorithm, item: tuple[bytes, bytes]) -> bool:
            return _is_valid(operations.verify, key, algorithm, *item)

        return self._run(call, use, KeyOperation.VERIFY, items, verify)

    def sign_message(self, call: Call, use: Use, message: bytes, context: bytes) -> BatchResult[bytes]:
        """Sign with ML-DSA. Unlike :meth:`sign`, this takes the message instead of its representative."""
        sign = partial(operations.sign_message, context=context)
        return self._run(call, use, KeyOperation.SIGN, [message], sign)

    def verify_message(
        self, call: Call, use: Use, message: bytes, context: bytes, signature: bytes
    ) -> BatchResult[bool]:
        def verify(key: LoadedKey, algorithm: Algorithm, item: bytes) -> bool:
            return _is_valid(operations.verify_message, key, algorithm, item, context, signature)

        return self._run(call, use, KeyOperation.VERIFY, [message], verify)

    def encrypt(self, call: Call, use: Use, items: Batch[Plaintext]) -> BatchResult[EncryptedData]:
        def encrypt(key: LoadedKey, algorithm: Algorithm, item: Plaintext) -> EncryptedData:
            return operations.encrypt(
                key, algorithm, item.plaintext, item.additional_data, item.initialization_vector
            )

        return self._run(call, use, KeyOperation.ENCRYPT, items, encrypt)

    def encrypt_with_iv(self, call: Call, use: Use, items: Batch[Plaintext]) -> BatchResult[EncryptedData]:
        """Encrypt with AES-GCM, using IVs that the caller supplies, as PKCS #11 requires."""

        def encrypt(key: LoadedKey, algorithm: Algorithm, item: Plaintext) -> EncryptedData:
            return operations.encrypt_with_iv(
                key, algorithm, item.plaintext, item.additional_data, item.initialization_vector
            )

        return self._run(call, use, KeyOperation.ENCRYPT, items, encrypt)

    def decrypt(self, call: Call, use: Use, items: Batch[Ciphertext]) -> BatchResult[bytes]:
        def decrypt(key: LoadedKey, algorithm: Algorithm, item: Ciphertext) -> bytes:
            return operations.decrypt(key, algorithm, item.data, item.additional_data)

        return self._run(call, use, KeyOperation.DECRYPT, items, decrypt)

    def decrypt_with_iv(self, call: Call, use: Use, items: Batch[Ciphertext]) -> BatchResult[bytes]:
        """Decrypt with AES-GCM, accepting IVs of every length that :meth:`encrypt_with_iv` accepts."""

        def decrypt(key: LoadedKey, algorithm: Algorithm, item: Ciphertext) -> bytes:
            return operations.decrypt_with_iv(key, algorithm, item.data, item.additional_data)

        return self._run(call, use, KeyOperation.DECRYPT, items, decrypt)

    def wrap_key(self, call: Call, use: Use, keys: Batch[bytes]) -> BatchResult[bytes]:
        return self._run(call, use, KeyOperation.WRAP_KEY, keys, operations.wrap_key)

    def unwrap_key(self, call: Call, use: Use, wrapped_keys: Batch[bytes]) -> BatchResult[bytes]:
        return self._run(call, use, KeyOperation.UNWRAP_KEY, wrapped_keys, operations.unwrap_key)

    def authorize(self, call: Call, use: Use, operation: KeyOperation) -> None:
        """Raise PermissionDenied if the operation would, without using the key."""
        access = call.access_to_object(use.key, operation)
        self._partition.serving().replica.read(lambda view: roles.check(view, access), call.deadline)

    def random_bytes(self, call: Call, count: int) -> bytes:
        replica = self._partition.serving().replica
        if not 1 <= count <= limits.RANDOM_BYTES_MAX:
            raise InvalidField(f"count must be from 1 to {limits.RANDOM_BYTES_MAX}", field="count")
        access = call.access()
        conflict_message = "the caller's roles kept changing"
        return replica.respond(
            lambda view: roles.check(view, access),
            lambda _: os.urandom(count),
            call.deadline,
            conflict_message,
        )

    def _run(
        self,
        call: Call,
        use: Use,
        operation: KeyOperation,
        items: Batch[I],
        operate: Callable[[LoadedKey, Algorithm, I], O],
    ) -> BatchResult[O]:
        """Authorize and run a batch of cryptographic operations."""
        serving = self._partition.serving()
        replica = serving.replica
        if not items:
            raise InvalidField("the batch is empty", field="items")
        cache_key = call.caller.principals, operation, use.key, call.origin

        def decide(view: View) -> _Usable:
            roles.check(view, call.access_to_object(use.key, operation))
            version = named_objects.active_version(call, view, use.key)
            units = budgets.operation_weight(version.key) if call.vault else 1
            return _Usable(version, call.record.checked, units)

        def compute(usable: _Usable) -> BatchResult[O]:
            record, version, payload = call.record, usable.version, usable.version.key
            record.object_id = version.object_id
            record.checked, record.throttling_units = usable.checked, usable.throttling_units
            if payload.external_key_id:
                key_use.check_use(version, operation, lambda: replica.clock.object_time_ms(call.deadline))
                forwarded = self._external_keys.use(call, version, use.algorithm, operation, items)
                return BatchResult(version, forwarded)
            algorithm = usable.algorithms.get(use.algorithm)
            if algorithm is None or version.not_before_ms or version.expires_ms:
                key_use.check_use(version, operation, lambda: replica.clock.object_time_ms(call.deadline))
                name = use.algorithm
                if use.may_omit_algorithm and not name:
                    name = algorithms.implied_by_key(payload.key_type, payload.size_bits)
                algorithm = algorithms.find(
                    name, payload.key_type, payload.curve, payload.size_bits, operation
                )
                if algorithm.name == use.algorithm:
                    usable.algorithms[use.algorithm] = algorithm
            _check_batch(payload, len(items))
            record.key_version, record.algorithm = version.version_id, algorithm.name
            record.items = len(items)
            if operation in _PRIVATE and payload.key_type in _SLOW and not _is_short(call, payload, items):
                call.deadline.may_block()
            key = serving.load_key(version)
            results: list[O] = []
            for item in items:
                # A batch can outlast the lease under which it was authorized, so check between items.
                if results and not (call.deadline.remaining() and replica.lease.remaining()):
                    raise NotFresh(
                        "the batch was stopped because the call's deadline passed, or this "
                        "partition's lease to serve reads expired"
                    )
                try:
                    results.append(operate(key, algorithm, item))
                except RequestError as error:
                    batch_items.locate(error, len(results), len(items))
                    raise
            return BatchResult(version, results)

        conflict_message = "the key or the caller's roles kept changing while it was used"
        return replica.respond(decide, compute, call.deadline, conflict_message, cache_key)


def _is_valid(verify: Callable[..., None], key: LoadedKey, algorithm: Algorithm, *data: bytes) -> bool:
    try:
        verify(key, algorithm, *data)
    except operations.InvalidSignature:
        return False
    return True


def _is_short(call: Call, payload: KeyPayload, items: Batch[I]) -> bool:
    is_small = payload.key_type is KeyType.RSA and payload.size_bits <= _SHORT_BITS
    return call.deadline.alone and is_small and len(items) == 1


def _check_batch(payload: KeyPayload, count: int) -> None:
    allowed = limits.BATCH_ITEMS_RSA_MAX if payload.key_type is KeyType.RSA else limits.BATCH_ITEMS_MAX
    if count > allowed:
        raise PayloadTooLarge(
            f"a batch with this key must have at most {allowed} items, got {count}", field="items"
        )
