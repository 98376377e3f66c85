"""Creates key versions from generated or imported key material."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, TypeVar

from hsm_pool.common.keys import algorithms, jwk
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField, NotFresh, PayloadTooLarge
from hsm_pool.limits import IMPORT_BYTES_MAX
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.access.roles import object_scope
from hsm_pool.partition.core.commands import Attributes
from hsm_pool.partition.core.keys import key_transfer, key_use, secure_wrap
from hsm_pool.partition.core.model import (
    Curve,
    KeyOperation,
    KeyOrigin,
    KeyPayload,
    KeyReleasePolicy,
    KeyType,
    ObjectVersion,
    RotationPolicy,
)
from hsm_pool.partition.core.objects import lifecycle
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.core.state import View
from hsm_pool.partition.crypto import key_transport
from hsm_pool.partition.crypto.key_generation import KeyMaterial, import_pkcs8, import_symmetric
from hsm_pool.partition.crypto.loaded_keys import RSAKey
from hsm_pool.partition.runtime.jobs import scheduled_work
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.compat import budgets
from hsm_pool.partition.services.objects import versions
from hsm_pool.partition.services.objects.versions import Content
from hsm_pool.partition.services.pipeline import mutations
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.load_shedding import CallQueues
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.pipeline.operations import Load

A = TypeVar("A")
TypeCheck = Callable[[KeyType, Curve], None]
_GENERATED_KEYS_ONLY = frozenset({KeyOperation.IMPORT, *secure_wrap.OPERATIONS})
"""Operations not allowed on imported keys: anyone with a copy could decrypt data meant only for the pool or
an attested environment."""


@dataclass(frozen=True, slots=True)
class NewKey:
    """The options that the caller requested for a new key version. The key material is not included."""

    key: ObjectReference
    attributes: Attributes = field(default_factory=Attributes)
    key_operations: tuple[KeyOperation, ...] = ()
    """Empty to use the default operations for the key type."""
    exportable: bool = False
    must_not_exist: bool = False
    release_policy: KeyReleasePolicy | None = None
    external_key_id: str = ""
    """The key's id in the external key manager; "" if the pool stores the material."""
    software: bool = False
    """Whether this is a software key in a vault, that is, its key type was requested without the -HSM suffix.
    """
    rotation_policy: RotationPolicy | None = None
    derive_key: bool = False
    """Whether the caller listed deriveKey together with ``key_operations``."""

    def key_payload(
        self, material: KeyMaterial, operations: tuple[KeyOperation, ...], origin: KeyOrigin
    ) -> KeyPayload:
        """Build a key version's metadata from these options and the key's type, size and public key."""
        derive_key = self.derive_key
        if derive_key:
            algorithms.check_derive_key(material.key_type)
        if not (self.key_operations or self.key.object_id.vault or self.external_key_id):
            derive_key = material.key_type in algorithms.DERIVING_TYPES
        return KeyPayload(
            key_type=material.key_type,
            curve=material.curve,
            size_bits=material.size_bits,
            public_key_der=material.public_key_der,
            key_operations=operations,
            exportable=self.exportable,
            release_policy=self.release_policy,
            origin=origin,
            external_key_id=self.external_key_id,
            software=self.software,
            derive_key=derive_key,
        )


@dataclass(frozen=True, slots=True)
class KeyKind:
    """The type and size of a key to generate. A size or exponent of 0 selects the default."""

    key_type: KeyType
    curve: Curve
    size_bits: int = 0
    public_exponent: int = 0


class Form(Enum):
    PKCS8_DER = auto()
    KEY_BYTES = auto()
    KEY_TRANSFER_BLOB = auto()


def material_of_jwk(fields: Mapping[str, Any]) -> tuple[Form, bytes]:
    """Return the format and key material of a private or symmetric JSON Web Key."""
    material = jwk.material(fields)
    if "key_bytes" in material:
        return Form.KEY_BYTES, material["key_bytes"]
    return Form.PKCS8_DER, material["pkcs8_der"]


class KeyCreation:
    def __init__(self, partition: Partition, queues: CallQueues) -> None:
        self._partition = partition
        self._queues = queues

    def create(self, call: Call, new: NewKey, kind: KeyKind, request: Request[A]) -> A:
        """Generate a key, or a new version of an existing key."""
        serving = self._partition.serving()
        versions.check_chosen_id(self._partition, new.key, "key_id")
        if call.vault:
            call.record.throttling_units = budgets.creation_weight(software=new.software)
        algorithms.check_key_size(kind.key_type, kind.curve, kind.size_bits)
        algorithms.check_public_exponent(kind.key_type, kind.public_exponent)
        operations = new.key_operations or algorithms.default_key_operations(kind.key_type, kind.size_bits)
        algorithms.check_key_operations(kind.key_type, kind.size_bits, operations)

        def generate() -> Content:
            with self._generation_slot(call, kind.key_type):
                material = self._partition.key_generator.generate(
                    kind.key_type,
                    kind.curve,
                    kind.size_bits,
                    deadline=call.deadline,
                    public_exponent=kind.public_exponent,
                )
            return new.key_payload(material, operations, KeyOrigin.GENERATED), material.material

        return commit(serving, call, new, generate, request)

    def import_key(
        self,
        call: Call,
        new: NewKey,
        form: Form,
        data: bytes,
        request: Request[A],
        *,
        check_type: TypeCheck | None = None,
        size_bits: int | None = None,
    ) -> A:
        """Import key material as a new key, or as a new version of an existing key.

        ``check_type`` can reject the key after it has been decrypted, and before it is stored.
        ``size_bits`` is the size that the caller declared, which the key must have.

        Raises:
            InvalidField: The material is invalid, or the request lists a key operation that only keys
                generated in the pool may have.
            DecryptionFailed: The key transfer blob cannot be decrypted, for any reason.
        """
        serving = self._partition.serving()
        versions.check_chosen_id(self._partition, new.key, "key_id")
        return commit(
            serving,
            call,
            new,
            lambda: _imported(serving, call, new, form, data, check_type, size_bits),
            request,
        )

    def rotate(self, call: Call, key: ObjectReference, request: Request[A]) -> A:
        """Add a key version with new material and the same type and size as the latest version."""
        serving, access = self._partition.serving(), call.access_to_object(key)
        previous = mutations.stored_response(serving, call, access, request)
        if previous is not None:
            return previous

        def find(view: View) -> ObjectVersion:
            return lifecycle.rotatable_version(view, key.object_id)

        # No read set: the core derives the version from the latest one, and checks its type and size.
        newest = serving.replica.read(roles.permitted(access, find), call.deadline).value
        with self._generation_slot(call, newest.key.key_type):
            keys, generator = serving.keyring(), self._partition.key_generator
            command = scheduled_work.rotation(keys, generator, newest, serving.now_ms(), call.deadline)
        call.record.key_version = command.version_id
        return mutations.commit(serving, call, access, command, request)

    @contextmanager
    def _generation_slot(self, call: Call, key_type: KeyType) -> Iterator[None]:
        """Limit how many RSA keys are generated at once, by waiting in a queue before the block runs.

        Keys of other types are fast to generate, so they do not wait.
        """
        if key_type is not KeyType.RSA:
            yield
            return
        with self._queues.slot(call.caller.uri, Load.RSA_KEY, call.deadline):
            yield


def commit(
    serving: Serving, call: Call, new: NewKey, produce: Callable[[], Content], request: Request[A]
) -> A:
    return versions.create(
        serving,
        call,
        new.key,
        new.attributes,
        produce,
        request,
        must_not_exist=new.must_not_exist,
        rotation_policy=new.rotation_policy,
    )


def _imported(
    serving: Serving,
    call: Call,
    new: NewKey,
    form: Form,
    data: bytes,
    check_type: TypeCheck | None,
    size_bits: int | None,
) -> Content:
    material = imported_material(serving, call, form, data)
    if check_type:
        check_type(material.key_type, material.curve)
    if size_bits and size_bits != material.size_bits:
        raise InvalidField(
            f"key.key_size must be the size of the key ({material.size_bits} bits), got {size_bits}",
            field="key.key_size",
        )
    kind = material.key_type, material.size_bits
    operations = new.key_operations or algorithms.default_key_operations(*kind)
    algorithms.check_key_operations(*kind, operations)
    if not _GENERATED_KEYS_ONLY.isdisjoint(operations):
        raise InvalidField(
            "an imported key cannot allow the 'import', 'secureWrapKey' or 'secureUnwrapKey' operations: "
            "such a key must be generated in the pool",
            field="key_operations",
        )
    return new.key_payload(material, operations, KeyOrigin.IMPORTED), material.material


def imported_material(serving: Serving, call: Call, form: Form, data: bytes) -> KeyMaterial:
    """Parse imported key material, decrypting it first if it is a key transfer blob.

    Raises:
        InvalidField: The material is invalid or of an unsupported type.
        DecryptionFailed: The key transfer blob cannot be decrypted, for any reason.
    """
    if len(data) > IMPORT_BYTES_MAX:
        raise PayloadTooLarge(f"key material must be at most {IMPORT_BYTES_MAX} bytes", field="material")
    match form:
        case Form.PKCS8_DER:
            return import_pkcs8(SecretBytes(data))
        case Form.KEY_BYTES:
            return import_symmetric(SecretBytes(data))
        case Form.KEY_TRANSFER_BLOB:
            return _transferred(serving, call, data)


def _transferred(serving: Serving, call: Call, document: bytes) -> KeyMaterial:
    """Decrypt a key transfer blob (BYOK) with the key exchange key that the blob names.

    The key exchange key must be in the same vault or Managed HSM as the new key. The caller needs import
    permission on the key exchange key as well as on the new key. Without the check on the key exchange key, a
    caller who obtained another user's blob could import it as a key that the caller controls.
    """
    blob = key_transfer.parse(document)
    object_id = ObjectId(call.vault, ObjectKind.KEY, blob.key_id)

    def decide(view: View) -> ObjectVersion:
        version = lifecycle.version_of(view, lifecycle.active_object(view, object_id), blob.version_id)
        key_use.check_use(
            version, KeyOperation.IMPORT, lambda: serving.replica.clock.object_time_ms(call.deadline)
        )
        return version

    decision = roles.permitted(call.access(object_scope(object_id)), decide)
    read_result = serving.replica.read(decision, call.deadline)
    key = serving.load_key(read_result.value)
    assert isinstance(key, RSAKey)
    material = key_transport.unwrap(key.private, blob.ciphertext)
    if not serving.replica.unchanged(read_result):
        raise NotFresh("the key exchange key or the caller's roles changed during the import")
    is_symmetric = len(material) * 8 in algorithms.OCT_SIZES_BITS
    return import_symmetric(material) if is_symmetric else import_pkcs8(material)
