"""Applies a seed, which declares a pool's initial data, to a pool.

It first checks that the seed does not conflict with the pool's contents. It then writes only the entries that
are missing from the pool or differ from it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain, groupby, islice
from pathlib import Path
from typing import Any, Final, Protocol, get_args

from hsm_pool import limits
from hsm_pool.client import batch_calls, calls, principal_names, region_pair
from hsm_pool.client.builders import testing_calls
from hsm_pool.client.calls import Call
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.connection import Connection, load_running
from hsm_pool.client.pool import Pool
from hsm_pool.cloud.region_controls import Regions
from hsm_pool.common.network.request_bounds import ITEMS_MAX
from hsm_pool.data_directory import development_client
from hsm_pool.errors import DisallowedByPolicy, MHSMError, NotTestingPool
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.access.vault_access import FULL_ACCESS, VAULT_ADMINISTRATOR
from hsm_pool.seed import issuers, objects, turns
from hsm_pool.seed.deployments import SeededDeployments
from hsm_pool.seed.model import (
    Action,
    Applied,
    Baseline,
    BaselineNames,
    Change,
    ExtendedRegion,
    InvalidSeed,
    Object,
    Principal,
    RoleAssignment,
    Seed,
    Vault,
    default_administrators,
)
from hsm_pool.seed.policies import SeededPolicies
from mhsm.roles.v1 import roles_pb2
from mhsm.vaults.v1 import vaults_pb2

_WRITERS: Final = 6
"""Concurrent calls, which share transactions. A partition queues at most eight RSA key generations."""
_NOUNS: Final[Mapping[str, Any]] = {"secrets": "secret", "keys": "key", "certificates": "certificate"}


class HasConnection(Protocol):
    @property
    def connection(self) -> Connection: ...


Target = str | os.PathLike[str] | Connection | HasConnection


@dataclass(frozen=True, slots=True)
class _Existing:
    stored: objects.Stored
    deleted: bool


_Contents = dict[tuple[str, str, str], _Existing]
"""Objects by vault, collection and lowercase name."""


def apply(
    target: Target,
    seed: Seed,
    baseline: Baseline,
    progress: Callable[[int, int], None],
    timeout_seconds: float | None,
) -> Applied:
    """Create or update everything that ``seed`` declares. :func:`hsm_pool.seed.apply` has the details."""
    if baseline not in get_args(Baseline):
        raise ValueError(f"baseline must be one of {', '.join(get_args(Baseline))}")
    if isinstance(target, str | os.PathLike):
        connection = load_running(Path(target))
    else:
        connection = target if isinstance(target, Connection) else target.connection
    with turns.turn(connection, partial(progress, 0, len(seed.objects))):
        return _apply(connection, seed, baseline, progress, timeout_seconds)


def _apply(
    connection: Connection,
    seed: Seed,
    baseline: Baseline,
    progress: Callable[[int, int], None],
    timeout_seconds: float | None,
) -> Applied:
    principals = {principal.name: _id_of(principal, connection) for principal in seed.principals}
    policies = SeededPolicies(connection, seed)
    deployments = SeededDeployments(connection, seed.templates, policies)
    region_changes = []
    if seed.extended_region:
        region_changes.append(_check_region(connection, seed.extended_region))
    connect = partial(Pool, connection, timeout_seconds=timeout_seconds)
    _check_versions(seed, connect)
    changes, seed = deployments.converge(seed)
    with connect("administrator") as administrator, connect("application") as application:
        vaults = {vault.name: vault for state in (False, True) for vault in administrator.list_vaults(state)}
        _check_vaults(seed, vaults, connection)
        # Existing vaults come first, because finding conflicts in them may need their default access.
        changes += _vaults(administrator, (vault for vault in seed.vaults if vault.name in vaults), vaults)
        contents = _contents(application, seed, {"", *vaults})
        _check_objects(seed, contents)
        changes += _vaults(
            administrator, (vault for vault in seed.vaults if vault.name not in vaults), vaults
        )
        policies.converge(final=True)
        changes += policies.changes
        try:
            changes += _objects(application, seed, contents, progress)
        except DisallowedByPolicy as denial:
            with policies.exemption(denial.message, for_vaults=True) as token, connect(token=token) as exempt:
                changes += _resume_objects(exempt, seed, contents, progress)
        for assignment in seed.role_assignments:
            with _located(assignment.where):
                action = _role_assignment(administrator, assignment)
            name = f"{assignment.role_name} for {assignment.principal.name} at {assignment.scope}"
            changes.append(Change("role assignment", name, action))
        if any(change.action != "unchanged" for change in changes):
            deployments.save_fingerprints()
        changes += issuers.converge(connection, seed.issuers)
        # Other pools would audit a rejected test control.
        if baseline != "keep" and administrator.call(calls.partition_status()).testing:
            with suppress(NotTestingPool):
                names = deployments.baseline_names(administrator)
                _set_baseline(administrator, seed, names, replace=baseline == "replace")
                deployments.save_baseline(
                    [issuer.url for issuer in seed.issuers], replace=baseline == "replace"
                )
    # The region comes last, because using what was created after it causes the notice region-lag.
    if seed.extended_region:
        _extend(connection, seed.extended_region)
    changes += region_changes
    region_pair.settle(connection)
    for name, principal_id in principals.items():
        principal_names.record(connection, name, principal_id)
    return Applied(
        tuple(changes), principals, deployments.outputs, (*deployments.warnings, *policies.warnings)
    )


@contextmanager
def _located(where: str) -> Iterator[None]:
    """Prefix any error that the pool returns in this block with ``where``, a location in the seed file."""
    try:
        yield
    except MHSMError as error:
        error.message = f"{where}: {error.message}"
        error.args = (error.message,)
        raise


def _check_versions(seed: Seed, connect: Callable[[str], Pool]) -> None:
    """Reject version IDs before anything is written, unless the pool is a testing pool."""
    where = next((item.entry.where for item in seed.objects if item.entry.version), None)
    if where is None:
        return
    with connect("administrator") as pool:
        if not pool.call(calls.partition_status()).testing:
            raise InvalidSeed(f"{where}: 'version' requires a pool that was created with mhsm up --testing")


def _check_region(connection: Connection, region: ExtendedRegion) -> Change:
    with _located(region.where):
        current = Regions(connection.data_directory).names[1:]
    if not current:
        return Change("region", region.name, "created")
    if current[0] != region.name:
        raise InvalidSeed(f"{region.where}: the Managed HSM is already extended to {current[0]}")
    return Change("region", region.name, "unchanged")


def _extend(connection: Connection, region: ExtendedRegion) -> None:
    try:
        with _located(region.where):
            Regions(connection.data_directory).add(region.name)
    except CloudError as error:
        error.args = (f"{region.where}: {error}",)
        raise


def _id_of(principal: Principal, connection: Connection) -> str:
    if principal.principal_id:
        return principal.principal_id
    if connection.rest is None:
        raise InvalidSeed(
            f"{principal.where}: the principal needs an id, because a name alone works only if the pool has "
            "a built-in token issuer"
        )
    return development_client.object_id(connection.pool_id, principal.name)


def _check_vaults(seed: Seed, stored: Mapping[str, vaults_pb2.Vault], connection: Connection) -> None:
    """Raise InvalidSeed if the pool would reject or ignore one of the seed's vault settings or roles."""
    uses_policies = {name: vault.uses_access_policies for name, vault in stored.items()}
    for vault in seed.vaults:
        uses_policies[vault.name] = vault.access_policies is not None or uses_policies.get(vault.name, False)
        for principal, _ in vault.access_policies or ():
            _id_of(principal, connection)
        if found := stored.get(vault.name):
            if vault.recoverable_days not in {None, found.recoverable_days}:
                raise InvalidSeed(
                    f"{vault.where}: the vault exists with recoverable_days {found.recoverable_days}, which "
                    "cannot be changed"
                )
            if found.purge_protection and vault.purge_protection is False:
                raise InvalidSeed(
                    f"{vault.where}: the vault has purge protection, which cannot be turned off"
                )
    for assignment in seed.role_assignments:
        _id_of(assignment.principal, connection)
        name = roles.vault_of_scope(assignment.scope)
        if name and name not in uses_policies:
            raise InvalidSeed(f"{assignment.where}: vault {name} is neither in the seed nor in the pool")
        if name and uses_policies[name]:
            raise InvalidSeed(
                f"{assignment.where}: vault {name} uses access policies, so roles have no effect"
            )


def _vaults(pool: Pool, wanted: Iterable[Vault], stored: Mapping[str, vaults_pb2.Vault]) -> list[Change]:
    changes = []
    for vault in wanted:
        with _located(vault.where):
            changes.append(Change("vault", vault.name, _vault(pool, vault, stored.get(vault.name))))
    return changes


def _vault(pool: Pool, wanted: Vault, stored: vaults_pb2.Vault | None) -> Action:
    """Create, recover or update a vault, and ensure that the built-in clients have full access to it."""
    administrators = default_administrators(pool.connection)
    action: Action = "unchanged" if stored else "created"
    updated: Action = "updated" if stored else "created"
    if stored is None:
        stored = pool.create_vault(
            wanted.name,
            administrators=administrators,
            recoverable_days=wanted.recoverable_days or 0,
            purge_protection=bool(wanted.purge_protection),
            uses_access_policies=wanted.access_policies is not None,
        )
    elif stored.HasField("deleted_time"):
        stored, action = pool.recover_deleted_vault(wanted.name), updated
    uses_policies = stored.uses_access_policies or wanted.access_policies is not None
    policies: dict[str, tuple[str, ...]] = dict.fromkeys(administrators if uses_policies else (), FULL_ACCESS)
    policies |= {_id_of(who, pool.connection): allowed for who, allowed in wanted.access_policies or ()}
    current = {policy.principal_id: set(policy.permissions) for policy in stored.access_policies}
    policies = {who: allowed for who, allowed in policies.items() if set(allowed) != current.get(who, set())}
    protect = bool(wanted.purge_protection) and not stored.purge_protection
    if policies or protect or uses_policies != stored.uses_access_policies:
        pool.update_vault(
            wanted.name,
            access_policies=policies,
            uses_access_policies=uses_policies,
            purge_protection=protect,
        )
        action = updated
    if not uses_policies and action != "created":
        role, scope = VAULT_ADMINISTRATOR.role_definition_id, roles.vault_scope(wanted.name)
        for principal_id in administrators:
            if not _assignments(pool, principal_id, role, scope):
                pool.create_role_assignment(principal_id, role, scope)
                action = updated
    return action


def _contents(pool: Pool, seed: Seed, existing: set[str]) -> _Contents:
    """List the active and soft-deleted objects in each vault for which the seed declares objects.

    Only the vaults in ``existing`` are listed. The name "" stands for the Managed HSM.
    """
    contents: _Contents = {}
    for vault in existing & {item.entry.vault for item in seed.objects}:
        active: list[objects.Stored] = [*pool.list_keys(vault=vault)]
        deleted: list[objects.Stored] = [item.key for item in pool.list_deleted_keys(vault=vault)]
        if vault:
            active += [*pool.list_secrets(vault), *pool.list_certificates(vault, include_pending=True)]
            deleted += [item.secret for item in pool.list_deleted_secrets(vault)]
            deleted += [item.certificate for item in pool.list_deleted_certificates(vault)]
        for found, is_deleted in ((active, False), (deleted, True)):
            for stored in found:
                collection, name = stored.name.removeprefix(f"vaults/{vault}/").split("/")[:2]
                contents[vault, collection, name.lower()] = _Existing(stored, is_deleted)
    return contents


def _check_objects(seed: Seed, contents: _Contents) -> None:
    """Reject an object in the seed if an existing object of another kind already uses its name.

    A certificate has a backing key and secret with the same name, so its name conflicts with both keys and
    secrets.
    """
    for item in seed.objects:
        vault, name = item.entry.vault, item.entry.name.lower()
        has_certificate = (vault, "certificates", name) in contents
        if objects.collection_of(item) != "certificates":
            if has_certificate:
                raise InvalidSeed(
                    f"{item.entry.where}: cannot use this name: it already belongs to a certificate in the "
                    "vault"
                )
        elif not has_certificate and any((vault, other, name) in contents for other in ("keys", "secrets")):
            raise InvalidSeed(
                f"{item.entry.where}: cannot use this name for a certificate: it already belongs to a key "
                "or secret in the vault"
            )


def _objects(
    pool: Pool, seed: Seed, contents: _Contents, progress: Callable[[int, int], None]
) -> list[Change]:
    changes: list[Change] = []
    writers = ThreadPoolExecutor(_WRITERS, "seed")
    try:
        converged = writers.map(partial(_converge, pool, contents), _batches(seed.objects))
        for change in chain.from_iterable(converged):
            changes.append(change)
            progress(len(changes), len(seed.objects))
    finally:
        writers.shutdown(cancel_futures=True)
    return changes


def _resume_objects(
    pool: Pool, seed: Seed, before: _Contents, progress: Callable[[int, int], None]
) -> Iterator[Change]:
    """Write the remaining objects after a failed attempt, and yield the changes of both attempts."""
    contents = _contents(pool, seed, {item.entry.vault for item in seed.objects})
    for item, change in zip(seed.objects, _objects(pool, seed, contents, progress), strict=True):
        key = item.entry.vault, objects.collection_of(item), item.entry.name.lower()
        if before.get(key) == contents.get(key):
            yield change
        else:
            yield Change(change.kind, change.name, "updated" if key in before else "created")


def _batches(items: Iterable[Object]) -> Iterator[list[Object]]:
    """Split the objects, in order, into groups that are written together."""
    for batchable, group in groupby(items, objects.is_batchable):
        while batch := list(islice(group, limits.BATCH_WRITES_MAX if batchable else 1)):
            yield batch


def _converge(pool: Pool, contents: _Contents, items: list[Object]) -> list[Change]:
    changes = []
    writes: list[Call[Any]] = []
    locations: list[str] = []
    for item in items:
        collection = objects.collection_of(item)
        found = contents.get((item.entry.vault, collection, item.entry.name.lower()))
        with _located(item.entry.where):
            action = objects.converge(
                pool,
                item,
                found.stored if found else None,
                writes.append,
                deleted=bool(found and found.deleted),
            )
        if len(writes) > len(locations):
            locations.append(item.entry.where)
        changes.append(Change(_NOUNS[collection], objects.resource_name(item), action))
    results = batch_calls.write_all(pool, writes)
    for where in locations:
        with _located(where):
            next(results)
    return changes


def _assignments(pool: Pool, principal_id: str, role: str, scope: str) -> list[roles_pb2.RoleAssignment]:
    found = pool.list_role_assignments("", principal_id)
    return [item for item in found if (item.role_definition_id, item.scope.lower()) == (role, scope.lower())]


def _role_assignment(pool: Pool, wanted: RoleAssignment) -> Action:
    principal_id = _id_of(wanted.principal, pool.connection)
    role, scope = wanted.role_definition_id, wanted.scope
    stored = _assignments(pool, principal_id, role, scope)
    # An assignment with another condition would still grant its own access, and cannot be updated.
    outdated = [item for item in stored if item.condition != wanted.condition]
    for item in outdated:
        pool.delete_role_assignment(item.name, item.scope)
    if len(outdated) == len(stored):
        pool.create_role_assignment(principal_id, role, scope, condition=wanted.condition or None)
    if not stored:
        return "created"
    return "updated" if outdated else "unchanged"


def _set_baseline(pool: Pool, seed: Seed, deployed: BaselineNames, *, replace: bool) -> None:
    """Record what the seed and its templates declare as the state that ``mhsm reset`` restores."""
    vaults = list(dict.fromkeys([*(vault.name for vault in seed.vaults), *deployed.vaults]))
    names = [
        [objects.with_version(objects.resource_name(item), each.entry) for each in objects.versions_of(item)]
        for item in seed.objects
    ]
    names += ([name] for name in deployed.objects)
    grants = deployed.grants + [
        (_id_of(item.principal, pool.connection), item.role_definition_id, item.scope)
        for item in seed.role_assignments
    ]
    role = VAULT_ADMINISTRATOR.role_definition_id
    scopes = set(map(roles.vault_scope, vaults))
    if vaults:
        for who in default_administrators(pool.connection):
            found = pool.list_role_assignments("", who)
            grants += (
                (who, role, entry.scope)
                for entry in found
                if entry.role_definition_id == role and entry.scope in scopes
            )
    # All versions of an object must be in one call, because a later call would replace them.
    step = ITEMS_MAX // max(map(len, names), default=1)
    for start in range(0, max(1, len(names), len(grants), len(deployed.role_definitions)), step):
        chunk = slice(start, start + step)
        pool.call(
            testing_calls.set_baseline(
                vaults[chunk],
                list(chain.from_iterable(names[chunk])),
                grants[chunk],
                replace=replace and not start,
                role_definitions=deployed.role_definitions[chunk],
            )
        )
