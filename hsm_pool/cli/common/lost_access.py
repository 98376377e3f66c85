"""Finds the principals that lose access in a restore from another pool, and the commands that return it.

The restore itself moves the access of the two built-in principals. The id of any other name of ``mhsm run
--as`` also differs between pools, and a client's certificate is valid only in the pool that issued it.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

from hsm_pool.cli.common.suggestions import with_pool_options
from hsm_pool.client import principal_names
from hsm_pool.client.command_lines import Placeholder, command
from hsm_pool.client.connection import Connection
from hsm_pool.client.locations import Location
from hsm_pool.client.pool import Pool
from hsm_pool.data_directory import cloud_settings
from hsm_pool.data_directory.development_client import PRINCIPAL_NAME, object_id
from hsm_pool.errors import InvalidField, MHSMError

NAMES_FILE: Final = "principals.json"
"""An optional file in a backup. It is not authenticated, so a name counts only for the id derived from it."""
_NAMES_BYTES_MAX: Final = 100 * principal_names.NAMES_MAX
_CLIENT: Final = "client/"


@dataclass(frozen=True, slots=True)
class LostAccess:
    """A principal of the backup that cannot sign in to this pool. ``name`` is "" if it is unknown."""

    principal_id: str
    name: str
    commands: list[str]


class _Grant(NamedTuple):
    create: str
    """The command that repeats a role assignment or access policy for the principal's new ID."""
    delete: str


def save_names(connection: Connection, location: Location) -> None:
    """Add the principals' names to a backup, because a name cannot be computed from its id."""
    names = [name for name in principal_names.load(connection) if name not in principal_names.BUILT_IN]
    if names:
        location.write(NAMES_FILE, json.dumps(names).encode())


def summarize(
    pool: Pool, source: Location | None, source_pool_id: str, *, is_new_pool: bool = False
) -> tuple[list[dict[str, Any]] | None, list[str]]:
    """Return the principals that lost access, as JSON (None if that was not checked) and as next steps.

    ``is_new_pool`` says that this pool is not the source, even if it has inherited that pool's ID.
    """
    if source_pool_id == pool.connection.pool_id and not is_new_pool:
        return [], []
    try:
        found = find(pool, source, source_pool_id)
    except MHSMError as error:  # the restore itself succeeded
        return None, [f"not checked whether any principal lost access: {error.message}"]
    documents = [{**asdict(lost), "commands": list(map(with_pool_options, lost.commands))} for lost in found]
    return documents, [step for lost in found for step in next_steps(lost)]


def find(pool: Pool, location: Location | None, source_pool_id: str) -> list[LostAccess]:
    """Return the principals that have role assignments or access policies, but belong to the source pool."""
    connection = pool.connection
    directory = Path(connection.data_directory)
    # The object ids of an outside issuer, of the cloud that hosts this pool, or of this tenant stay valid.
    has_own_ids = connection.token_issuer is not None and not cloud_settings.load(directory).hosted
    has_own_ids = has_own_ids and source_pool_id != connection.pool_id
    own_ids = principal_names.load(connection)
    names = {object_id(source_pool_id, name): name for name in (*_saved_names(location), *own_ids)}

    def new_id(old: str) -> str:
        return object_id(connection.pool_id, names[old]) if old in names else Placeholder("NEW-OBJECT-ID")

    found = []
    for principal_id, grants in _grant_commands(pool, new_id).items():
        if principal_id.startswith(_CLIENT):
            name = principal_id.removeprefix(_CLIENT)
            if not (directory / "clients" / f"{name}.crt").is_file():
                found.append(LostAccess(principal_id, name, [command("mhsm client create {}", name)]))
        elif has_own_ids and principal_id not in own_ids.values():
            name = names.get(principal_id, "")
            commands = [grant.create for grant in grants]
            if name:
                # Otherwise the next recovery would offer this access again, even if it was revoked since.
                commands += [grant.delete for grant in grants]
            found.append(LostAccess(principal_id, name, commands))
    return sorted(found, key=lambda lost: (lost.name, lost.principal_id))


def next_steps(lost: LostAccess) -> list[str]:
    """Return a hint that names the principal, followed by its commands."""
    if lost.principal_id.startswith(_CLIENT):
        hint = f"{lost.principal_id} has its roles, but needs a certificate of this pool"
    elif lost.name:
        hint = f"{lost.name} has a new object id in this pool; to move its access to that id, run:"
    else:
        hint = (
            f"{lost.principal_id} is unknown in this pool; if that principal has a new object id "
            "(mhsm token --as NAME shows it), run:"
        )
    return [hint, *lost.commands]


def _saved_names(location: Location | None) -> list[str]:
    if location is None:
        return []
    try:
        names = json.loads(location.read(NAMES_FILE, _NAMES_BYTES_MAX))
        return [name for name in names if PRINCIPAL_NAME.fullmatch(name)]
    except (InvalidField, OSError, ValueError, TypeError, RecursionError):
        return []  # missing or damaged; the commands then have a placeholder


def _grant_commands(pool: Pool, new_id: Callable[[str], str]) -> dict[str, list[_Grant]]:
    commands: dict[str, list[_Grant]] = defaultdict(list)
    for assignment in pool.list_role_assignments(""):
        create = command(
            "mhsm role assignment create --role {} --scope {} --condition {} --assignee {}",
            assignment.role_definition_id,
            assignment.scope,
            " ".join(assignment.condition.splitlines()) or None,
            new_id(assignment.principal_id),
        )
        delete = command("mhsm role assignment delete {} --scope {}", assignment.name, assignment.scope)
        commands[assignment.principal_id].append(_Grant(create, delete))
    for vault in pool.list_vaults():
        # A vault can have several policies for one principal, and set-policy replaces them all.
        permissions: dict[str, list[str]] = defaultdict(list)
        for policy in vault.access_policies:
            if policy.permissions:
                permissions[policy.principal_id] += policy.permissions
        for principal_id, granted in permissions.items():
            create = command(
                "mhsm vault set-policy {} --permission {} --assignee {}",
                vault.name,
                granted,
                new_id(principal_id),
            )
            delete = command("mhsm vault set-policy {} --assignee {}", vault.name, principal_id)
            commands[principal_id].append(_Grant(create, delete))
    return commands
