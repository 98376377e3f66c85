"""G2, G6: isolation, deletion and purging of vaults in the pure core."""

from __future__ import annotations

import itertools
import os
from dataclasses import replace

import pytest

from hsm_pool import errors, limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.access.roles import Access
from hsm_pool.partition.core.access.vault_access import PERMISSIONS, VAULT_ADMINISTRATOR, VaultAction
from hsm_pool.partition.core.commands import (
    AdvanceVaultPurge,
    Command,
    CreateObjectVersion,
    CreateRoleAssignment,
    CreateVault,
    DeleteObject,
    DeleteVault,
    PurgeDeletedObject,
    PurgeDeletedVault,
    PurgeDueObject,
    RecoverDeletedVault,
    UpdateVault,
)
from hsm_pool.partition.core.model import (
    AccessPolicy,
    RoleAssignment,
    SealedMaterial,
    SecretPayload,
    VaultRecord,
    object_name,
    principal_name,
    vault_name,
    version_name,
)
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.sealing import (
    PoolKeys,
    Tampered,
    open_material,
    open_record,
    seal_material,
    seal_record,
)
from tests.support.core_commands import oid, payload_for
from tests.support.states import MutableState

WHO = "client/tenant"
DAY_MS = 24 * 3600 * 1000
SECRET = SecretPayload()


def done(state: MutableState, command: Command) -> object:
    outcome = dispatch.apply(command, state)
    state.apply(outcome.changes)
    return outcome.reply


def secret(vault: str, name: str, version: int = 0) -> CreateObjectVersion:
    key_id = ObjectId(vault, ObjectKind.SECRET, name)
    sealed = SealedMaterial(1, b"n", b"c")
    return CreateObjectVersion(1, key_id, f"{version:032x}", SECRET, sealed)


def with_vaults(*names: str) -> MutableState:
    state = MutableState()
    for name in names:
        role = VAULT_ADMINISTRATOR.role_definition_id
        given = RoleAssignment(f"of-{name}", WHO, role, roles.vault_scope(name))
        done(state, CreateVault(VaultRecord(name, 1, recoverable_days=7), (given,)))
    return state


def test_objects_are_listed_per_vault_and_apart_from_the_hsm() -> None:
    """Covers vault names with a common prefix, and names with hyphens, which sort before a slash."""
    state = with_vaults("kv", "kv1", "kv-1")
    for vault in ("kv", "kv1", "kv-1"):
        for name in ("b", "a", "a-1"):
            done(state, secret(vault, name))
    plain = [f"{name}" for name in ("kv", "kv1", "a")]
    for name in plain:
        done(
            state, CreateObjectVersion(1, oid(name), "0" * 32, payload_for(name), SealedMaterial(1, b"", b""))
        )
    assert state.object_ids_in("", ObjectKind.KEY, "", 99) == [oid(name) for name in sorted(plain)]
    secrets = [oid(f"kv/secrets/{name}") for name in ("a", "a-1", "b")]
    assert state.object_ids_in("kv", ObjectKind.SECRET, "", 99) == secrets
    assert state.object_ids_in("kv", ObjectKind.SECRET, "a", 1) == [oid("kv/secrets/a-1")]
    assert state.object_ids_in("kv", ObjectKind.KEY, "", 99) == []
    assert state.object_ids_of_vault("kv", 99) == secrets
    assert [state.object_count(vault) for vault in ("", "kv", "kv1", None)] == [3, 3, 3, 12]
    every, position = [], None
    while found := state.object_ids_after(position, 2):
        every += found
        position = found[-1]
    assert every == state.object_ids(99)
    assert len(set(every)) == 12


def test_vault_purge_removes_all_contents_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """The vault is gone from the first step on; a new vault of that name inherits no objects or roles."""
    state = with_vaults("old", "other")
    for number in range(130):
        done(state, secret("old", f"s{number}"))
    done(state, secret("other", "stays"))
    allowed = Access((WHO,), VaultAction.SECRETS_GET, "/vaults/old/secrets/s1")
    roles.check(state, allowed)
    done(state, DeleteVault(1, "old"))
    with pytest.raises(errors.PermissionDenied):
        roles.check(state, allowed)
    done(state, RecoverDeletedVault("old"))
    roles.check(state, allowed)
    done(state, DeleteVault(1, "old"))
    done(state, PurgeDeletedVault(0, "old"))
    with pytest.raises(errors.VaultNotFound):
        done(state, RecoverDeletedVault("old"))
    steps = 0
    while state.get(vault_name("old")) is not None:
        outcome = dispatch.apply(AdvanceVaultPurge("old"), state)
        assert len(outcome.changes) <= limits.OPERATIONS_PER_TRANSACTION_MAX
        state.apply(outcome.changes)
        steps += 1
    assert steps > 2
    assert (state.object_count("old"), state.object_count("other")) == (0, 1)
    (left,) = state.get(principal_name(WHO)).assignments  # type: ignore[union-attr]
    assert left.scope == "/vaults/other"
    assert dispatch.apply(AdvanceVaultPurge("old"), state).changes == {}


def test_access_policy_update_keeps_other_principals_policies() -> None:
    """Tools set several access policies concurrently, each for its own principals."""
    state = MutableState()
    done(state, CreateVault(VaultRecord("kv1", 1, role_based=False)))
    one, other = AccessPolicy("client/one", ("keys/get",)), AccessPolicy("client/other", ("keys/get",))

    def policies(*given: AccessPolicy, replace_policies: bool = False) -> tuple[AccessPolicy, ...]:
        done(state, UpdateVault("kv1", policies=given, replace_policies=replace_policies))
        record = state.get(vault_name("kv1"))
        assert isinstance(record, VaultRecord)
        return record.policies

    assert policies(one) == (one,)
    assert policies(other) == (one, other)
    assert policies(replace(one, permissions=())) == (other,)
    assert policies(one, replace_policies=True) == (one,)
    many = [AccessPolicy(f"client/{number}", ("keys/get",)) for number in range(limits.ACCESS_POLICIES_MAX)]
    with pytest.raises(errors.InvalidField):
        policies(*many)


def test_purge_protection_covers_a_vault_and_its_contents() -> None:
    """The protection lasts until the purge date and no longer."""
    state = MutableState()
    done(state, CreateVault(VaultRecord("safe", 1, recoverable_days=7, purge_protection=True)))
    done(state, secret("safe", "kept"))
    done(state, DeleteObject(1, oid("safe/secrets/kept")))
    with pytest.raises(errors.PurgeProtected):
        done(state, PurgeDeletedObject(7 * DAY_MS, oid("safe/secrets/kept")))
    with pytest.raises(errors.KeyChanged):
        done(state, PurgeDueObject(7 * DAY_MS, oid("safe/secrets/kept")))
    done(state, PurgeDueObject(7 * DAY_MS + 1, oid("safe/secrets/kept")))
    done(state, DeleteVault(1, "safe"))
    with pytest.raises(errors.PurgeProtected):
        done(state, PurgeDeletedVault(7 * DAY_MS, "safe"))
    done(state, PurgeDeletedVault(7 * DAY_MS + 1, "safe"))


def test_material_of_one_vault_does_not_open_in_another(monkeypatch: pytest.MonkeyPatch) -> None:
    """G6: it fails under another name, and under its own name with another vault's or the HSM's key."""
    keys = PoolKeys.generate("pool", 1, SecretBytes(os.urandom(32)))
    sealed = seal_material(keys, oid("a/secrets/x"), "0" * 32, SECRET, SecretBytes(b"value"))
    for other in ("b/secrets/x", "a/keys/x", "x"):
        with pytest.raises(Tampered):
            open_material(keys, oid(other), "0" * 32, SECRET, sealed)
    derive = PoolKeys.derive
    for vault in ("b", ""):
        monkeypatch.setattr(PoolKeys, "derive", lambda *args, vault=vault: derive(*args[:3], vault))
        with pytest.raises(Tampered):
            open_material(keys, oid("a/secrets/x"), "0" * 32, SECRET, sealed)
    monkeypatch.undo()
    assert open_material(keys, oid("a/secrets/x"), "0" * 32, SECRET, sealed).reveal() == b"value"


def test_a_record_of_one_vault_does_not_open_in_another() -> None:
    """G6: write access to the store is not enough to give one tenant another tenant's data."""
    keys = PoolKeys.generate("pool", 1, SecretBytes(os.urandom(32)))
    for name in (object_name, lambda key_id: version_name(key_id, "0" * 32)):
        ids = [keys.opaque_id(name(oid(f"{vault}secrets/x"))) for vault in ("a/", "b/")]
        sealed = seal_record(keys, 1, 1, ids[0], 7, b"", b"body")
        assert open_record(keys, ids[0], sealed)[2] == b"body"
        with pytest.raises(Tampered):
            open_record(keys, ids[1], sealed)


def with_tenants() -> MutableState:
    """Return assorted vaults; WHO may do everything in "mine" and "by-policy", and nothing elsewhere."""
    state = with_vaults("mine")
    others = AccessPolicy("client/other", tuple(PERMISSIONS))
    vaults = (
        VaultRecord("min", 1),
        VaultRecord("mine-too", 1),
        VaultRecord("closed", 1, addresses=("10.0.0.0/8",)),
        VaultRecord("of-policies", 1, role_based=False, policies=(others,)),
        VaultRecord("by-policy", 1, role_based=False, policies=(AccessPolicy(WHO, tuple(PERMISSIONS)),)),
        VaultRecord("deleted", 1),
    )
    for vault in vaults:
        role = VAULT_ADMINISTRATOR.role_definition_id
        given = RoleAssignment(f"of-{vault.name}", "client/other", role, roles.vault_scope(vault.name))
        done(state, CreateVault(vault, (given,)))
    done(state, DeleteVault(2, "deleted"))
    for role in roles.BUILT_IN_ROLES:
        done(state, CreateRoleAssignment(RoleAssignment(f"hsm-{role}", WHO, role, "/")))
    return state


def test_unauthorized_caller_cannot_tell_whether_a_vault_exists() -> None:
    """G8: rights in the caller's own vaults or the HSM, and common name prefixes, make no difference."""
    state = with_tenants()
    errors_seen: dict[tuple[VaultAction, str], set[str]] = {}
    for action, within in itertools.product(VaultAction, ("", "/keys/x", "/secrets/x", "/certificates/x")):
        access = Access((WHO,), action, address="127.0.0.1")
        for vault in ("mine", "by-policy"):
            roles.check(state, replace(access, scope=roles.vault_scope(vault) + within))
            roles.check_anywhere(state, (WHO,), (action,), vault)
        for vault in ("min", "mine-too", "closed", "of-policies", "deleted", "none"):
            with pytest.raises(errors.PermissionDenied) as refused:
                roles.check(state, replace(access, scope=roles.vault_scope(vault) + within))
            message = f"{refused.value.message} {refused.value.metadata}"
            errors_seen.setdefault((action, within), set()).add(message.replace(vault, "VAULT"))
            with pytest.raises(errors.PermissionDenied):
                roles.check_anywhere(state, (WHO,), (action,), vault)
    assert {request: messages for request, messages in errors_seen.items() if len(messages) > 1} == {}


def test_authorized_caller_is_told_that_the_address_is_blocked() -> None:
    """That caller is the one who can fix the problem."""
    access = Access(("client/other",), VaultAction.SECRETS_GET, "/vaults/closed/secrets/x", "127.0.0.1")
    with pytest.raises(errors.PermissionDenied, match=r"address 127\.0\.0\.1 is not allowed to access"):
        roles.check(with_tenants(), access)
    roles.check(with_tenants(), replace(access, address="10.1.2.3"))


def test_vault_record_round_trips() -> None:
    record = VaultRecord("kv", 5, 30, True, False, (), ("10.0.0.0/8",), "{}", {"ca": "{}"}, "{}", 6, 7, True)
    assert codec.decode(*codec.encode(record)) == record
    assert codec.decode(*codec.encode(VaultRecord("kv", 5))) == VaultRecord("kv", 5)


def test_every_permission_allows_something_that_a_role_has() -> None:
    """Access policies and roles cover the same actions."""
    assert all(PERMISSIONS.values())
    assert frozenset().union(*PERMISSIONS.values()) == frozenset(VaultAction)
