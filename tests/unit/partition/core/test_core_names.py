"""G1, G2: key names are case-insensitive, as in Azure, and stored keys keep their spelling."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any

import pytest

from hsm_pool import errors
from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.access import role_management, roles
from hsm_pool.partition.core.access.roles import Access, DataAction
from hsm_pool.partition.core.cluster.freshness import FreshnessTracker, PeerRenewal
from hsm_pool.partition.core.commands import (
    Command,
    CreateObjectVersion,
    CreateRoleAssignment,
    DeleteObject,
    DeleteRoleAssignment,
    PurgeDeletedObject,
    RecoverDeletedObject,
    RestoreObject,
    RotateKey,
    UpdateRotationPolicy,
)
from hsm_pool.partition.core.model import (
    Curve,
    KeyPayload,
    KeyReleasePolicy,
    KeyType,
    RoleAssignment,
    RotationPolicy,
    SealedMaterial,
    object_name,
)
from hsm_pool.partition.core.objects import lifecycle, object_names
from hsm_pool.partition.core.state import Overlay
from tests.support.core_commands import oid, update_command
from tests.support.states import MutableState

SEALED = SealedMaterial(1, b"n" * 12, b"c")
USER = roles.CRYPTO_USER.role_definition_id
POLICY = KeyReleasePolicy(
    b'{"version":"1.0.0","anyOf":[{"authority":"https://a","allOf":[{"claim":"c","equals":1}]}]}'
)
_versions = itertools.count(1)


def create(key_id: str, *, must_not_exist: bool = False, **fields: Any) -> CreateObjectVersion:
    version_id = f"{next(_versions):032x}"
    return CreateObjectVersion(
        1,
        oid(key_id),
        version_id,
        KeyPayload(KeyType.OCT, Curve.NONE, 256, **fields),
        SEALED,
        must_not_exist=must_not_exist,
    )


def rotate(key_id: str) -> RotateKey:
    return RotateKey(1, oid(key_id), f"{next(_versions):032x}", KeyType.OCT, Curve.NONE, 256, b"", SEALED)


def do(state: MutableState, command: Command) -> Any:
    outcome = dispatch.apply(command, Overlay(state))
    state.apply(outcome.changes)
    return outcome.reply


def as_first_released(*key_ids: str) -> MutableState:
    """Return a pool from the first release, in which key names were case-sensitive."""
    state = MutableState()
    for key_id in key_ids:
        alone = MutableState()
        do(alone, create(key_id))
        state.apply({name: alone.get(name) for name in alone.names()})
    return state


def test_a_key_is_found_in_every_case_and_keeps_its_name() -> None:
    state = MutableState()
    do(state, create("Signer"))
    for spelling in ("signer", "SIGNER", "Signer"):
        assert lifecycle.active_object(state, oid(spelling)).object_id == oid("Signer")
        with pytest.raises(errors.KeyExists, match="key Signer already exists"):
            do(state, create(spelling, must_not_exist=True))
        assert do(state, update_command(1, oid(spelling), tags={"asked": spelling})).version.object_id == oid(
            "Signer"
        )
        do(state, DeleteObject(1, oid(spelling)))
        with pytest.raises(errors.KeyExists, match="key Signer is soft-deleted"):
            do(state, create("sIGNER"))
        assert lifecycle.deleted_object(state, oid(spelling)).object_id == oid("Signer")
        assert do(state, RecoverDeletedObject(1, oid(spelling))).version.object_id == oid("Signer")
    do(state, DeleteObject(1, oid("signer")))
    assert do(state, PurgeDeletedObject(1, oid("SIGNER"))).object_id == oid("Signer")
    assert state.names() == []
    do(state, create("signer"))
    assert lifecycle.active_object(state, oid("Signer")).object_id == oid("signer"), (
        "a purged name leaves nothing behind"
    )


@pytest.mark.parametrize("make", [create, rotate])
def test_material_that_is_sealed_for_another_spelling_changes_nothing(
    make: Callable[[str], CreateObjectVersion | RotateKey],
) -> None:
    """G1, G2: of two concurrent creates, one creates the key; the other adds a version under its name."""
    state = MutableState()
    do(state, create("a"))
    do(state, UpdateRotationPolicy(1, oid("A"), RotationPolicy(expiry_time="P90D")))
    with pytest.raises(errors.KeyChanged, match=r"exists as a, .* requested name A"):
        do(state, make("A"))
    do(state, make("a"))
    assert state.object_ids(9) == [oid("a")]
    assert len(lifecycle.active_object(state, oid("A")).version_ids) == 2


def test_legacy_keys_that_differ_only_in_case_stay_separate() -> None:
    """G1: each is addressed by its exact name; any other spelling fails with an error that names both."""
    state = as_first_released("signer", "Signer")
    for exact in ("Signer", "signer"):
        assert lifecycle.active_object(state, oid(exact)).object_id == oid(exact)
        do(state, create(exact))
        assert len(lifecycle.active_object(state, oid(exact)).version_ids) == 2
    refused = (create("SIGNER"), DeleteObject(1, oid("SIGNER")), RecoverDeletedObject(1, oid("SIGNER")))
    for command in refused:
        with pytest.raises(errors.InvalidField, match="Signer and signer differ only in case"):
            do(state, command)
    do(state, DeleteObject(1, oid("Signer")))
    assert lifecycle.active_object(state, oid("signer")).object_id == oid("signer")
    do(state, PurgeDeletedObject(1, oid("Signer")))
    assert lifecycle.active_object(state, oid("Signer")).object_id == oid("signer")


def test_a_restore_overwrites_no_key_of_another_spelling() -> None:
    elsewhere = as_first_released("SIGNER")
    key = lifecycle.active_object(elsewhere, oid("SIGNER"))
    command = RestoreObject(key, (lifecycle.version_of(elsewhere, key),))
    state = as_first_released("Signer")
    with pytest.raises(errors.KeyExists, match="key Signer already exists"):
        do(state, command)
    do(state, DeleteObject(1, oid("signer")))
    with pytest.raises(errors.KeyExists, match="key Signer is soft-deleted"):
        do(state, command)
    do(state, PurgeDeletedObject(1, oid("signer")))
    do(state, command)
    assert lifecycle.active_object(state, oid("signer")).object_id == oid("SIGNER")


# -- what is pending (G2) ------------------------------------------------------------------


def test_pending_change_is_awaited_in_every_spelling() -> None:
    """G2: a read in any spelling waits for a purge that a partition may not have applied yet."""
    tracker = FreshnessTracker(0)
    tracker.observe_renewal(1, PeerRenewal(1, 1, 0, surrendered=False, observed_at=0.0))
    tracker.applied(1, (object_name(oid("Signer")),), now=0.0)
    assert [
        tracker.pending_sequence(object_name(oid(key_id))) for key_id in ("signer", "Signer", "other")
    ] == [
        1,
        1,
        0,
    ]
    tracker.observe_renewal(1, PeerRenewal(1, 2, 1, surrendered=False, observed_at=0.1))
    tracker.advance(0.1)
    assert tracker.pending_sequence(object_name(oid("signer"))) == 0


def test_changes_within_a_transaction_are_read_case_insensitively() -> None:
    """G2: an error that depends on a purge in the same transaction is not returned before the commit."""
    state = MutableState()
    do(state, create("Signer"))
    do(state, DeleteObject(1, oid("Signer")))
    batch = Overlay(state)
    batch.put(dispatch.apply(PurgeDeletedObject(1, oid("SIGNER")), batch).changes)
    scratch = Overlay(batch)
    with pytest.raises(errors.KeyNotFound):
        lifecycle.active_object(scratch, oid("signer"))
    assert object_name(oid("Signer")) in scratch.reads & batch.changes.keys()
    batch.put(dispatch.apply(create("signer"), batch).changes)
    assert object_names.spellings(Overlay(batch), oid("SIGNER"))[0].object_id == oid("signer")


# -- roles -----------------------------------------------------------------------------------


def give(state: MutableState, scope: str, who: str = "client/a") -> RoleAssignment:
    name = f"{next(_versions):08x}-0000-4000-8000-000000000000"
    given: RoleAssignment = do(state, CreateRoleAssignment(RoleAssignment(name, who, USER, scope))).assignment
    return given


def may_sign(state: MutableState, scope: str, who: str = "client/a") -> bool:
    try:
        roles.check(state, Access((who,), DataAction.KEYS_SIGN, scope))
    except errors.PermissionDenied:
        return False
    return True


def test_key_scope_of_a_role_is_case_insensitive() -> None:
    state = MutableState()
    do(state, create("Signer"))
    given = give(state, "/keys/SIGNER")
    assert given.scope == "/keys/Signer", "partitions of the first release compare it letter by letter"
    assert may_sign(state, "/keys/signer")
    assert not may_sign(state, "/keys/signers")
    with pytest.raises(errors.RoleAssignmentExists):
        give(state, "/keys/signer")
    assert role_management.assignment(state, "/keys/signer", given.name) == given
    do(state, DeleteRoleAssignment("/keys/signer", given.name))
    assert not may_sign(state, "/keys/Signer")


def test_role_on_one_legacy_key_does_not_apply_to_its_case_variant() -> None:
    """G8: not even after the role's key is purged and its name resolves to the other key."""
    state = as_first_released("signer", "Signer")
    give(state, "/keys/Signer")
    give(state, "/keys/signer", "client/b")
    scopes = ("/keys/Signer", "/keys/signer", "/keys/SIGNER")
    assert [may_sign(state, scope) for scope in scopes] == [True, False, False]
    with pytest.raises(errors.InvalidField, match="differ only in case"):
        give(state, "/keys/SIGNER")
    do(state, DeleteObject(1, oid("Signer")))
    do(state, PurgeDeletedObject(1, oid("Signer")))
    assert not any(may_sign(state, scope) for scope in scopes)
    assert all(may_sign(state, scope, "client/b") for scope in scopes)


# -- exportable versions -----------------------------------------------------------------


def test_every_version_can_be_exportable_and_a_rotation_keeps_it() -> None:
    """As in Azure, exportable and the release policy are per version, and a rotation copies both."""
    state = MutableState()
    do(state, create("a"))
    assert do(state, create("a", exportable=True, release_policy=POLICY)).version.key.exportable
    do(state, UpdateRotationPolicy(1, oid("a"), RotationPolicy(expiry_time="P90D")))
    rotated = do(state, rotate("a")).version
    assert (rotated.key.exportable, rotated.key.release_policy) == (True, POLICY)
    assert not do(state, create("a")).version.key.exportable
