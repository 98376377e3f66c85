"""Commands that make keys in the core, and what carries them out."""

from __future__ import annotations

from collections.abc import Callable

from hsm_pool.partition.core import dispatch, read_sets
from hsm_pool.partition.core.commands import CreateKeyVersion
from hsm_pool.partition.core.model import Curve, KeyOperation, KeyType, SealedMaterial
from hsm_pool.partition.core.objects import rotation
from tests.support.states import MutableState

MATERIAL = SealedMaterial(1, b"n" * 12, b"c" * 32)


def create(key_id: str, version: int, **changes: object) -> CreateKeyVersion:
    fields: dict[str, object] = {
        "time_ms": 1_000,
        "key_id": key_id,
        "version_id": f"{version:032x}",
        "key_type": KeyType.EC,
        "curve": Curve.P256,
        "size_bits": 256,
        "public_key_der": b"p",
        "sealed_material": MATERIAL,
        "key_operations": (KeyOperation.SIGN, KeyOperation.VERIFY),
    }
    return CreateKeyVersion(**{**fields, **changes})  # type: ignore[arg-type]


def run(state: MutableState, command: object) -> object:
    outcome = dispatch.apply(command, state)  # type: ignore[arg-type]
    state.apply(outcome.changes)
    return outcome.reply


def begin_due(state: MutableState, key_id: str, now_ms: int) -> Callable[[object], object]:
    """Read a due key as the background job does; return a function that commits a command on that read."""
    _, read_set = read_sets.capture(state, lambda view: rotation.still_due(view, key_id, now_ms))

    def commit(command: object) -> object:
        read_sets.validate(state, read_set)
        return run(state, command)

    return commit
