"""Commands that make keys in the core, and what carries them out."""

from __future__ import annotations

from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.commands import CreateKeyVersion
from hsm_pool.partition.core.model import Curve, KeyOperation, KeyType, SealedMaterial
from hsm_pool.partition.core.state import State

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


def run(state: State, command: object) -> object:
    outcome = dispatch.apply(command, state)  # type: ignore[arg-type]
    state.apply(outcome.changes)
    return outcome.reply
