"""G3: secure wrap keys for attested environments: their restrictions and algorithms."""

from __future__ import annotations

import json
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from hsm_pool import errors
from hsm_pool.common.keys import algorithms
from hsm_pool.common.settings import AttestationAuthority
from hsm_pool.partition.api.grpc.convert import RELEASE_FORMAT
from hsm_pool.partition.core.commands import RotateKey, UpdateRotationPolicy
from hsm_pool.partition.core.keys import key_release, key_use, secure_wrap
from hsm_pool.partition.core.model import (
    Curve,
    KeyOperation,
    KeyReleasePolicy,
    KeyType,
    RotationPolicy,
    SealedMaterial,
)
from hsm_pool.partition.crypto import operations
from hsm_pool.partition.crypto.key_generation import generate
from hsm_pool.partition.crypto.loaded_keys import load
from hsm_pool.partition.services.keys.crypto import Use
from hsm_pool.partition.services.keys.secure_wrap import SecureWraps
from hsm_pool.partition.services.pipeline.call import ObjectReference
from hsm_pool.partition.store import codec
from hsm_pool.partition.tokens.attestation import AttestationVerifier
from tests.support.attested import TestPool
from tests.support.core_commands import create, oid, run, update_command
from tests.support.released_keys import AUTHORITY, NOW, SIGNER, newest, policy, token
from tests.support.served import Served, call_of
from tests.support.states import MutableState

WRAP, UNWRAP = KeyOperation.SECURE_WRAP_KEY, KeyOperation.SECURE_UNWRAP_KEY
BOTH = (WRAP, UNWRAP)
SIZES = {KeyType.RSA: 2048, KeyType.EC: 0, KeyType.OCT: 256, KeyType.AKP: 9_472}
OTHERS = tuple(operation for operation in KeyOperation if operation not in {*BOTH, KeyOperation.WRAP_KEY})


def secure(*, policy_: KeyReleasePolicy | None = None, **fields: object) -> object:
    """Return a command that creates a secure wrap key."""
    arguments = {"key_operations": BOTH, "release_policy": policy_ or policy(), **fields}
    return create("a", 1, **arguments)


@pytest.mark.parametrize("other", OTHERS, ids=lambda o: o.name)
@pytest.mark.parametrize("one", BOTH, ids=lambda o: o.name)
def test_a_key_that_wraps_securely_does_nothing_else(one: KeyOperation, other: KeyOperation) -> None:
    """G3: with unwrap or decrypt, any caller could get the wrapped keys without attestation."""
    state = MutableState()
    with pytest.raises(errors.InvalidField):
        run(state, secure(key_operations=(other, one)))
    assert state.names() == []
    run(state, secure())
    for changed in ((other,), (other, one), (other, *BOTH)):
        with pytest.raises(errors.InvalidField):
            run(state, update_command(2, oid("a"), key_operations=changed))
    assert newest(state).key.key_operations == BOTH


def test_wrap_key_is_allowed_only_from_creation() -> None:
    state = MutableState()
    run(state, secure(key_operations=(KeyOperation.WRAP_KEY, UNWRAP)))
    for changed in ((KeyOperation.WRAP_KEY,), (KeyOperation.WRAP_KEY, KeyOperation.UNWRAP_KEY, UNWRAP)):
        with pytest.raises(errors.InvalidField):
            run(state, update_command(2, oid("a"), key_operations=changed))
    run(state, update_command(2, oid("a"), key_operations=(KeyOperation.WRAP_KEY, *BOTH)))
    run(state, update_command(3, oid("a"), key_operations=BOTH))
    with pytest.raises(errors.InvalidField, match="wrapKey cannot be added"):
        run(state, update_command(4, oid("a"), key_operations=(KeyOperation.WRAP_KEY, *BOTH)))


def test_existing_key_cannot_become_a_secure_wrap_key() -> None:
    """G3: whatever the key unwrapped earlier is already known."""
    state = MutableState()
    run(state, create("a", 1, exportable=True, release_policy=policy()))
    run(state, create("b", 1))
    for key_id in ("a", "b"):
        for operation_set in (BOTH, (WRAP,), (UNWRAP,)):
            with pytest.raises(errors.InvalidField):
                run(state, update_command(2, oid(key_id), key_operations=operation_set))


def test_secure_wrap_key_needs_a_policy_and_is_not_exportable() -> None:
    state = MutableState()
    for refused in (
        {"release_policy": None},
        {"exportable": True},
        {"exportable": True, "release_policy": None},
        {"release_policy": KeyReleasePolicy(b"{}")},
    ):
        for operation_set in (BOTH, (WRAP,), (UNWRAP,)):
            with pytest.raises(errors.InvalidField):
                run(state, secure(key_operations=operation_set, **refused))
    assert state.names() == []
    run(state, secure())
    assert secure_wrap.policy_of(newest(state)) == policy()
    with pytest.raises(errors.OperationNotPermitted):
        key_release.check_exportable(newest(state))


def test_secure_wrap_policy_can_be_replaced_until_it_is_immutable() -> None:
    state = MutableState()
    run(state, secure())
    run(state, update_command(2, oid("a"), release_policy=policy(value="better", immutable=True)))
    with pytest.raises(errors.ReleasePolicyImmutable):
        run(state, update_command(3, oid("a"), release_policy=policy()))
    run(state, update_command(4, oid("a"), key_operations=(UNWRAP,)))
    assert newest(state).key.release_policy == policy(value="better", immutable=True)


def test_rotation_keeps_secure_wrap_operations_and_policy() -> None:
    state = MutableState()
    run(state, secure())
    run(state, UpdateRotationPolicy(2, oid("a"), RotationPolicy(time_after_create="P90D")))
    material = SealedMaterial(1, b"m" * 12, b"d" * 32)
    run(state, RotateKey(3, oid("a"), f"{2:032x}", KeyType.EC, Curve.P256, 256, b"other", material))
    rotated = newest(state)
    assert (rotated.key.key_operations, rotated.key.release_policy) == (BOTH, policy())
    assert codec.decode(*codec.encode(rotated)) == rotated


def test_expired_key_still_unwraps_and_disabled_key_does_nothing() -> None:
    state = MutableState()
    run(state, secure(expires_ms=2))
    key_use.check_use(newest(state), UNWRAP, lambda: 3)
    with pytest.raises(errors.KeyNotUsable):
        key_use.check_use(newest(state), WRAP, lambda: 3)
    run(state, update_command(2, newest(state).object_id, enabled=False))
    for operation in (UNWRAP, WRAP):
        with pytest.raises(errors.KeyNotUsable):
            key_use.check_use(newest(state), operation, lambda: 1)
    for operation in OTHERS:
        with pytest.raises(errors.OperationNotPermitted):
            key_use.check_use(newest(state), operation, lambda: 1)


def test_no_key_wraps_securely_by_default() -> None:
    for key_type in KeyType:
        assert not secure_wrap.wraps_securely(algorithms.default_key_operations(key_type, SIZES[key_type]))
    for key_type, fits in (
        (KeyType.RSA, True),
        (KeyType.OCT, True),
        (KeyType.EC, False),
        (KeyType.AKP, False),
    ):
        if fits:
            algorithms.check_key_operations(key_type, SIZES[key_type], BOTH)
        else:
            with pytest.raises(errors.InvalidField):
                algorithms.check_key_operations(key_type, SIZES[key_type], BOTH)


@pytest.mark.parametrize("name", algorithms.names(WRAP))
def test_each_algorithm_round_trips_a_key(name: str) -> None:
    """The wrapped length matches the scheme: RFC 3394 and 5649 add 8 bytes to a 32-byte key."""
    algorithm = algorithms.named(name)
    size = 2048 if algorithm.key_type is KeyType.RSA else algorithm.size_bits or 256
    material = generate(algorithm.key_type, Curve.NONE, size)
    key = load(material.key_type, material.material)
    new = os.urandom(secure_wrap.WRAPPED_KEY_BYTES)
    wrapped = operations.wrap_key(key, algorithm, new)
    assert len(wrapped) == (256 if algorithm.key_type is KeyType.RSA else 40)
    assert operations.unwrap_key(key, algorithm, wrapped) == new
    with pytest.raises(errors.DecryptionFailed):
        operations.unwrap_key(key, algorithm, wrapped[:-1] + bytes([wrapped[-1] ^ 1]))


@pytest.mark.parametrize("size", [16, 24, 32, 40, 64])
def test_secure_unwrap_returns_only_32_byte_keys(size: int, tmp_path: Path) -> None:
    """G3: the scheme wraps 32-byte keys and does not reveal other secrets wrapped under the same key."""
    (tmp_path / "keys.json").write_text(json.dumps({"keys": [SIGNER.as_dict(private=False)]}))
    authority = AttestationAuthority(AUTHORITY, str(tmp_path / "keys.json"), "")
    served, attester = Served(), TestPool(tmp_path).nodes[0].attester
    served.assign_role("client/somebody", "Crypto User", "/")
    material = generate(KeyType.OCT, Curve.NONE, 256)
    served.store_key("a", material, BOTH, policy())
    partition: Any = SimpleNamespace(serving=lambda: served.serving, attester=attester)
    wraps = SecureWraps(partition, AttestationVerifier([authority], lambda: NOW))
    call = call_of("client/somebody", "/mhsm.crypto.v1.CryptoService/SecureUnwrapKey")
    key = load(material.key_type, material.material)
    use = Use(ObjectReference(oid("a")), "A256KW")
    wrapped = operations.wrap_key(key, algorithms.named("A256KW"), os.urandom(size))
    if size == secure_wrap.WRAPPED_KEY_BYTES:
        assert wraps.unwrap(call, use, wrapped, token(), RELEASE_FORMAT)[1]
    else:
        with pytest.raises(errors.DecryptionFailed):
            wraps.unwrap(call, use, wrapped, token(), RELEASE_FORMAT)
