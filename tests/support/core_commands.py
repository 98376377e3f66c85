"""Builds core commands that create keys, and applies them to a state."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from hsm_pool.partition.core import dispatch, read_sets
from hsm_pool.partition.core.commands import Attributes, CreateObjectVersion, KeyChange, UpdateObjectVersion
from hsm_pool.partition.core.model import (
    CertificatePayload,
    Curve,
    KeyOperation,
    KeyPayload,
    KeyType,
    Payload,
    SealedMaterial,
    SecretPayload,
)
from hsm_pool.partition.core.objects import rotation
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from tests.support.states import MutableState

MATERIAL = SealedMaterial(1, b"n" * 12, b"c" * 32)


oid = ObjectId.parse
"""Builds an id from its stored form, such as "signer" or "kv1/secrets/password"."""


def payload_for(stored_id: str) -> Payload:
    """Return a minimal payload of the kind that an id names."""
    payloads: dict[ObjectKind, Payload] = {
        ObjectKind.KEY: KeyPayload(KeyType.OCT, Curve.NONE, 256),
        ObjectKind.SECRET: SecretPayload(),
        ObjectKind.CERTIFICATE: CertificatePayload(KeyType.EC, Curve.P256, 256, b"p", issued=True),
    }
    return payloads[oid(stored_id).kind]


def create(key_id: str, version: int, **changes: Any) -> CreateObjectVersion:
    """Build the command that creates an EC key. ``changes`` are fields of the command or of its payload."""
    payload = KeyPayload(KeyType.EC, Curve.P256, 256, b"p", (KeyOperation.SIGN, KeyOperation.VERIFY))
    payload = replace(
        payload, **{name: changes.pop(name) for name in KeyPayload.__slots__ if name in changes}
    )
    return replace(CreateObjectVersion(1_000, oid(key_id), f"{version:032x}", payload, MATERIAL), **changes)


def update_command(
    time_ms: int, object_id: ObjectId, version_id: str = "", **changes: Any
) -> UpdateObjectVersion:
    """Build the command that updates a version. ``changes`` are fields of Attributes or of KeyChange."""
    of_key = {name: changes.pop(name) for name in KeyChange.__slots__ if name in changes}
    change = KeyChange(**of_key) if object_id.kind is ObjectKind.KEY else None
    return UpdateObjectVersion(time_ms, object_id, version_id, Attributes(**changes), change)


def run(state: MutableState, command: object) -> object:
    outcome = dispatch.apply(command, state)  # type: ignore[arg-type]
    state.apply(outcome.changes)
    return outcome.reply


def begin_due(state: MutableState, object_id: ObjectId, now_ms: int) -> Callable[[object], object]:
    """Read a due key as the background job does; return a function that commits a command on that read."""
    _, read_set = read_sets.capture(state, lambda view: rotation.still_due(view, object_id, now_ms))

    def commit(command: object) -> object:
        read_sets.validate(state, read_set)
        return run(state, command)

    return commit
