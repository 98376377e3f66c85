"""Conversions between gRPC messages and the plain values that the services use."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import TypeVar

from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from hsm_pool import limits
from hsm_pool.common.keys.key_kinds import contract_name
from hsm_pool.errors import InvalidField
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.commands import (
    Attributes,
    DeletedObjectReply,
    Reply,
    VersionReply,
)
from hsm_pool.partition.core.model import (
    Curve,
    KeyOperation,
    KeyReleasePolicy,
    KeyType,
    ObjectVersion,
    RotationPolicy,
)
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.keys.azure_fields import RELEASE_POLICY_CONTENT_TYPE
from hsm_pool.partition.services.keys.release_payload import ReleaseFormat
from hsm_pool.partition.services.pipeline import values
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.vaults.vaults import checked_name
from mhsm.keys.v1 import keys_pb2
from mhsm.roles.v1 import roles_pb2
from mhsm.secrets.v1 import secrets_pb2

R = TypeVar("R", bound=Message)
KeysMessage = keys_pb2.CreateKeyRequest | keys_pb2.ImportKeyRequest | keys_pb2.UpdateKeyRequest


def select_key(call: Call, name: str, *, version_allowed: bool = True) -> ObjectReference:
    """Make the key that ``name`` refers to the target of the call: set the call's vault and audit record.

    ``name`` has the form ``[vaults/{vault}/]keys/{key}[/versions/{version}]``.
    """
    parts = name.split("/")
    if len(parts) > 2 and parts[0] == "vaults":
        call.vault, parts = checked_name(parts[1]), parts[2:]
    if len(parts) == 2 and parts[0] == "keys":
        return call.select_object(parts[1])
    if version_allowed and len(parts) == 4 and parts[0] == "keys" and parts[2] == "versions":
        if not parts[3]:
            raise InvalidField(
                "the key version in 'name' must be 32 hexadecimal digits, got an empty string", field="name"
            )
        return call.select_object(parts[1], parts[3])
    raise InvalidField(
        "name must have the form keys/{key} or keys/{key}/versions/{version}, "
        "where {key} contains only 0-9, a-z, A-Z and hyphens",
        field="name",
    )


def enter_vault(call: Call, vault: str) -> None:
    """Set the vault that the call operates on. An empty ``vault`` selects the Managed HSM instead."""
    if vault:
        call.vault = vault_field(vault)


def vault_field(vault: str) -> str:
    try:
        return checked_name(vault)
    except InvalidField as error:
        raise InvalidField(error.message, field="vault") from None


def select_in_vault(
    call: Call, name: str, kind: ObjectKind, *, version_allowed: bool = True
) -> ObjectReference:
    """Like :func:`select_key`, for an object that must be in a vault.

    ``name`` has the form ``vaults/{vault}/{kind}/{name}[/versions/{version}]``.
    """
    parts = name.split("/")
    versioned = version_allowed and len(parts) == 6 and parts[4] == "versions"
    if (len(parts) == 4 or versioned) and parts[0] == "vaults" and parts[2] == kind.value:
        call.vault = checked_name(parts[1])
        return call.select_object(parts[3], parts[5] if versioned else "", kind=kind)
    form = f"vaults/{{vault}}/{kind.value}/{{{kind.noun}}}"
    raise InvalidField(
        f"name must have the form {form}, followed by /versions/{{version}} to select a version", field="name"
    )


def select_new_version(call: Call, name: str, kind: ObjectKind) -> ObjectReference:
    """Like :func:`select_in_vault`, for a new version. Its id is optional, but must not be empty."""
    return select_in_vault(call, name, kind, version_allowed=not name.endswith("/"))


def version_path(version: ObjectVersion) -> str:
    """Return ``keys/{key}/versions/{version}``, prefixed with ``vaults/{vault}/`` for a vault key."""
    vault = version.object_id.vault
    key = f"keys/{version.object_id.name}/versions/{version.version_id}"
    return f"vaults/{vault}/{key}" if vault else key


RELEASE_FORMAT = ReleaseFormat("mhsm.keys.v1", version_path)


def request_key(call: Call, request: Message) -> bytes:
    """Return the request's idempotency key, a hash of the caller's identity and the request ID.

    The identity is included so that two callers who use the same request ID get different keys.
    """
    request_id = values.request_id(request.request_id)  # type: ignore[attr-defined]
    return hashlib.sha256(f"{call.caller.uri}\x00{request_id}".encode()).digest()


def mutation(call: Call, request: Message, response: type[R], render: Callable[[Reply], R]) -> Request[R]:
    """Wrap a gRPC request that changes state, so that a service can commit it idempotently.

    ``render`` builds the response, which is stored so that a retry gets the same one. A hash of the request
    shows whether a retry has the same content. The hash excludes the request ID, because the same ID can be
    written in several ways.
    """
    content = type(request)()
    content.CopyFrom(request)
    content.ClearField("request_id")
    kind = request.DESCRIPTOR.full_name.encode()
    digest = hashlib.sha256(kind + b"\x00" + content.SerializeToString(deterministic=True)).digest()

    def encode(message: R) -> bytes:
        return message.SerializeToString(deterministic=True)

    return Request(
        lambda: request_key(call, request), digest, render, encode, response.FromString, _audit_response
    )


def empty_mutation(call: Call, request: Message, response: type[R]) -> Request[R]:
    return mutation(call, request, response, lambda _: response())


def _audit_response(response: Message, record: Operation) -> None:
    """Copy the id of a response's key version, role definition or role assignment to the audit record."""
    created = next((value for _, value in response.ListFields()), None)
    match created:
        case roles_pb2.RoleAssignment() if record.role:
            record.role = replace(record.role, assignment=created.name)
        case roles_pb2.RoleDefinition() if record.role:
            record.role = replace(record.role, role_definition_id=created.role_definition_id)
        case _:
            record.key_version = str(getattr(created, "name", "")).partition("/versions/")[2]


def _must_be_one_of(subject: str, choices: Iterable[KeyType | Curve | KeyOperation]) -> str:
    return f"{subject} must be one of {', '.join(map(contract_name, choices))}"


def key_type(value: int) -> KeyType:
    try:
        return KeyType(value)
    except ValueError:
        raise InvalidField(_must_be_one_of("key_type", KeyType), field="key_type") from None


def curve(value: int) -> Curve:
    try:
        return Curve(value)
    except ValueError:
        raise InvalidField(_must_be_one_of("curve", filter(None, Curve)), field="curve") from None


def key_operations(given: Iterable[int]) -> tuple[KeyOperation, ...]:
    """Validate key operations and return them sorted and without duplicates."""
    try:
        return tuple(sorted({KeyOperation(value) for value in given}))
    except ValueError:
        raise InvalidField(
            _must_be_one_of("each key operation", KeyOperation), field="key_operations"
        ) from None


def time_ms(attributes: keys_pb2.KeyAttributes | secrets_pb2.SecretAttributes, field: str) -> int | None:
    """Return the timestamp ``field`` of ``attributes`` in Unix milliseconds, or None if it is not set."""
    if not attributes.HasField(field):  # type: ignore[arg-type]
        return None
    given: Timestamp = getattr(attributes, field)
    valid_nanos = 0 <= given.nanos < 1_000_000_000
    return values.time_ms(given.seconds * 1000 + given.nanos // 1_000_000 if valid_nanos else 0, field)


def parse_attributes(
    given: keys_pb2.KeyAttributes | secrets_pb2.SecretAttributes, tags: Mapping[str, str] | None
) -> Attributes:
    enabled = given.enabled if given.HasField("enabled") else None
    return Attributes(enabled, time_ms(given, "not_before"), time_ms(given, "expires"), tags)


def updated_tags(
    given: Mapping[str, str], *, replace_tags: bool, kind: ObjectKind = ObjectKind.KEY
) -> dict[str, str] | None:
    """Return the tags that an update sets, or None to keep the existing tags."""
    return values.tags(given, kind) if given or replace_tags else None


def release_policy(message: KeysMessage) -> KeyReleasePolicy | None:
    """Return a request's key release policy, or None if it has none. Its syntax is validated later."""
    if not message.HasField("release_policy"):
        return None
    policy = message.release_policy
    if policy.content_type not in {"", RELEASE_POLICY_CONTENT_TYPE}:
        raise InvalidField(
            f"the content type of release_policy must be {RELEASE_POLICY_CONTENT_TYPE}",
            field="release_policy",
        )
    return KeyReleasePolicy(policy.data, policy.immutable)


_PAGE_TOKEN_LENGTH_MAX = 512
"""Maximum length in characters. A token for a vault's role assignments can be up to 280 long."""


def page_token(position: str) -> str:
    """Return the token for the page after the item at ``position``, or "" if ``position`` is empty."""
    return base64.urlsafe_b64encode(position.encode()).decode()


def page_position(token: str) -> str:
    """Return the position of the previous page's last item, or "" for the first page."""
    try:
        if len(token) > _PAGE_TOKEN_LENGTH_MAX:
            raise ValueError
        return base64.b64decode(token.encode(), b"-_", validate=True).decode("ascii")
    except ValueError:
        raise InvalidField(
            "page_token must be the next_page_token of a previous response", field="page_token"
        ) from None


def timestamp(milliseconds: int) -> Timestamp:
    return Timestamp(seconds=milliseconds // 1000, nanos=milliseconds % 1000 * 1_000_000)


_LEVELS = {
    (False, False): keys_pb2.RECOVERY_LEVEL_RECOVERABLE_PURGEABLE,
    (True, False): keys_pb2.RECOVERY_LEVEL_CUSTOMIZED_RECOVERABLE_PURGEABLE,
    (False, True): keys_pb2.RECOVERY_LEVEL_RECOVERABLE,
    (True, True): keys_pb2.RECOVERY_LEVEL_CUSTOMIZED_RECOVERABLE,
}
"""Recovery levels, keyed by (retention is shorter than the maximum, purge protection is on)."""


def key_message(found: VersionReply | DeletedObjectReply) -> keys_pb2.Key:
    """Build the Key message for a key version. It contains no private material."""
    version, retention = found.version, found.retention
    days = retention.recoverable_days
    level = _LEVELS[days < limits.RECOVERABLE_DAYS_MAX, retention.purge_protection]
    attributes = keys_pb2.KeyAttributes(
        enabled=version.enabled,
        created=timestamp(version.created_ms),
        updated=timestamp(version.updated_ms),
        recovery_level=level,
        recoverable_days=days,
        exportable=version.key.exportable,
    )
    if version.not_before_ms:
        attributes.not_before.CopyFrom(timestamp(version.not_before_ms))
    if version.expires_ms:
        attributes.expires.CopyFrom(timestamp(version.expires_ms))
    return keys_pb2.Key(
        name=version_path(version),
        key_type=keys_pb2.KeyType.ValueType(version.key.key_type),
        curve=keys_pb2.Curve.ValueType(version.key.curve),
        size_bits=version.key.size_bits,
        public_key_der=version.key.public_key_der,
        key_operations=sorted(map(keys_pb2.KeyOperation.ValueType, version.key.key_operations)),
        attributes=attributes,
        tags=version.tags,
        release_policy=keys_pb2.KeyReleasePolicy(
            content_type=RELEASE_POLICY_CONTENT_TYPE,
            data=version.key.release_policy.data,
            immutable=version.key.release_policy.immutable,
        )
        if version.key.release_policy
        else None,
    )


def deleted_key_message(found: DeletedObjectReply) -> keys_pb2.DeletedKey:
    return keys_pb2.DeletedKey(
        key=key_message(found),
        deleted_time=timestamp(found.record.deleted_time_ms),
        scheduled_purge_time=timestamp(found.record.scheduled_purge_time_ms),
    )


def rotation_policy(message: keys_pb2.KeyRotationPolicy) -> RotationPolicy:
    """Convert a KeyRotationPolicy message to a RotationPolicy. Its durations are validated later."""
    if len(message.lifetime_actions) > 1:
        raise InvalidField(
            "policy.lifetime_actions must contain at most one action", field="policy.lifetime_actions"
        )
    policy = RotationPolicy(expiry_time=values.duration(message.expiry_time))
    for action in message.lifetime_actions:
        if action.action != keys_pb2.LIFETIME_ACTION_TYPE_ROTATE:
            raise InvalidField(
                "a lifetime action must be LIFETIME_ACTION_TYPE_ROTATE", field="policy.lifetime_actions"
            )
        match action.WhichOneof("trigger"):
            case "time_after_create" if action.time_after_create:
                policy = replace(policy, time_after_create=values.duration(action.time_after_create))
            case "time_before_expiry" if action.time_before_expiry:
                policy = replace(policy, time_before_expiry=values.duration(action.time_before_expiry))
            case _:
                raise InvalidField(
                    "a lifetime action must have a trigger: time_after_create or time_before_expiry",
                    field="policy.lifetime_actions",
                )
    return policy


def rotation_policy_message(policy: RotationPolicy | None) -> keys_pb2.KeyRotationPolicy:
    if policy is None:
        return keys_pb2.KeyRotationPolicy()
    message = keys_pb2.KeyRotationPolicy(
        expiry_time=policy.expiry_time,
        created=timestamp(policy.created_ms),
        updated=timestamp(policy.updated_ms),
    )
    rotate = keys_pb2.LIFETIME_ACTION_TYPE_ROTATE
    if policy.time_after_create:
        message.lifetime_actions.add(action=rotate, time_after_create=policy.time_after_create)
    if policy.time_before_expiry:
        message.lifetime_actions.add(action=rotate, time_before_expiry=policy.time_before_expiry)
    return message
