"""Creates an access report from a running pool, its other Managed HSMs, Resource Manager and Graph."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from hsm_pool.client import principal_names
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.connection import Connection, NoClient, NoConnection
from hsm_pool.client.pool import Pool
from hsm_pool.client.region_files import RegionFiles, condition
from hsm_pool.client.region_pair import region_directories
from hsm_pool.cloud.client import CloudClient
from hsm_pool.common.azure import action_patterns, azure_hosts
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.guids import GUID
from hsm_pool.data_directory import cloud_settings, development_client
from hsm_pool.errors import InvalidField, MHSMError, NotActivated
from hsm_pool.partition.audit.record import timestamp
from hsm_pool.partition.core.access import roles, vault_access
from hsm_pool.tools.access_report import report
from hsm_pool.tools.access_report.grants import BUILT_IN, Grant, Role, Vault
from hsm_pool.tools.access_report.logs import Logs
from hsm_pool.tools.access_report.report import Inventory, Report
from hsm_pool.tools.access_report.usage import Usage

_ADMINISTRATOR: Final = "administrator"
_UNREADABLE: Final = (MHSMError, NoConnection, NoClient, OSError)


@dataclass(frozen=True, slots=True)
class Selection:
    """Which requests a report includes. Times have the format of audit records."""

    since: str = ""
    """Empty to start after the last reset."""
    until: str = ""
    principals: Sequence[str] = ()
    """Names, object ids or client/NAME."""
    run_id: str = ""


def create(
    pool: Pool,
    selection: Selection,
    progress: Callable[[int, int], None] = lambda *_: None,
    *,
    client: str = _ADMINISTRATOR,
    token: str | None = None,
    connect: Callable[[Path], Pool] | None = None,
) -> Report:
    """Read the audit logs and the current grants, and return the report.

    ``pool`` is a client of the first pool. It uses the certificate named ``client``, or else ``token``, and
    the other sources are read as the same caller. ``connect`` replaces the default client of the other pools.
    ``progress`` gets the number of records read, and their total.

    Raises:
        InvalidField: A selected principal is unknown.
        MHSMError: The caller may not read the first pool's logs, or none of its partitions responds.
    """
    connection, inventory, gaps = pool.connection, Inventory(), set[str]()
    if connection.gateway:
        first = connection.gateway.hsm_name
    else:  # such as a Managed HSM that Resource Manager created
        first = cloud_settings.load(Path(connection.data_directory)).hsm_name

    def report_gap(hsm: str, reason: str) -> None:
        gaps.add(f"{hsm}: {reason}")

    own = Path(connection.data_directory).resolve()
    pools: dict[str, Pool] = {}
    logs: list[tuple[str, Logs]] = []
    since = selection.since
    if condition(own) == "running":
        pools[first] = pool
        try:
            logs.append((first, Logs(pool, partial(report_gap, first))))
            since = since or logs[0][1].after_last_reset(selection.until)
        except NotActivated:
            if not other_hsms(connection):
                raise
    else:
        report_gap(first, "the logs of the stopped region could not be read")
    cloud = _cloud_client(connection, client, token)
    object_ids = _read_names(inventory, connection, cloud)
    usage = Usage(frozenset(_resolve(name, inventory) for name in selection.principals), selection.run_id)
    connect = connect or partial(Pool.connect, client=client, token=token)
    with ExitStack() as stack:
        for hsm, label, path in _other_pools(connection, first):
            try:
                other = stack.enter_context(connect(path))
                logs.append((hsm, Logs(other, partial(report_gap, label))))
                pools.setdefault(hsm, other)
            except NotActivated:
                continue
            except _UNREADABLE as error:
                if not was_idle(path, since):
                    report_gap(label, f"the logs could not be read: {error}")
        _count(usage, logs, replace(selection, since=since), progress)
        _read_grants(inventory, pools, cloud)
    _read_vaults(inventory, pool, cloud)
    if cloud:
        with _optional(inventory, "group memberships"):
            for principal in object_ids & usage.activities.keys():
                target = f"/v1.0/directoryObjects/{principal}/getMemberGroups"
                groups = cloud.call("POST", target, {"securityEnabledOnly": False}, azure_hosts.GRAPH)
                inventory.groups[principal] = groups["value"]
    usage.gaps |= gaps | set(_deleted_logs(connection, first, since))
    return report.build(usage, inventory, first)


def create_after_run(
    connection: Connection, selection: Selection, progress: Callable[[int, int], None] = lambda *_: None
) -> Report:
    """Like :func:`create` for the administrator, but a pool that is down gives an incomplete report."""
    try:
        with Pool(connection, _ADMINISTRATOR) as pool:
            return create(pool, selection, progress)
    except _UNREADABLE as error:
        return report.empty(f"the logs could not be read: {error}")


def starting_at(time_ms: int, run_id: str = "") -> Selection:
    """Select the requests from a Unix time on, regardless of resets."""
    return Selection(timestamp(time_ms), run_id=run_id)


def _count(
    usage: Usage, logs: Sequence[tuple[str, Logs]], selection: Selection, progress: Callable[[int, int], None]
) -> None:
    done, total = 0, sum(log.select(selection.since, selection.until) for _, log in logs)

    def advance(records: int) -> None:
        nonlocal done
        done += records
        progress(done, total)

    for hsm, log in logs:
        for record in log.read(advance):
            usage.add(hsm, record)


def _deleted_logs(connection: Connection, first: str, since: str) -> Iterator[str]:
    if (purged := last_purge(connection)) and purged >= since:
        yield f"a Managed HSM was purged with its logs at {purged}"
    for hsm in (first, *(path.name for path in other_hsms(connection))):
        loss = RegionFiles(Path(connection.data_directory), hsm).last_loss()
        if loss and timestamp(int(1000 * loss.at)) >= since:
            yield f"{hsm}: the region {loss.region} was {loss.cause} with its logs"


def _other_pools(connection: Connection, first: str) -> Iterator[tuple[str, str, Path]]:
    """Yield the Managed HSM, a label and the directory of every pool but the one of ``connection``."""
    own = Path(connection.data_directory).resolve()
    for hsm, primary in ((first, own), *((path.name, path) for path in other_hsms(connection))):
        labeled = {f"{hsm} in {name}": path for name, path in region_directories(primary).items()}
        for label, path in (labeled or {hsm: primary}).items():
            if path != own:
                yield hsm, label, path


def other_hsms(connection: Connection) -> list[Path]:
    return sorted(cloud_settings.hosted_directory(Path(connection.data_directory), "").glob("[!.]*/"))


def last_purge(connection: Connection) -> str:
    """Return the time when a Managed HSM was last purged, or "" if none was."""
    file = Path(connection.data_directory) / cloud_settings.LAST_PURGE_FILE
    return timestamp(file.stat().st_mtime_ns // 1_000_000) if file.exists() else ""


def was_idle(directory: Path, since: str) -> bool:
    """Return whether a pool, such as that of a soft-deleted HSM, last wrote to its logs before ``since``."""
    try:
        written = [file.stat().st_mtime_ns for file in directory.glob("nodes/*/audit/*")]
    except OSError:
        return False
    return bool(written) and timestamp(max(written) // 1_000_000) < since


def _cloud_client(connection: Connection, client: str, token: str | None) -> CloudClient | None:
    def sign_in(_resource: str) -> str:
        caller = f"client/{client}" if token is None else "a token for Key Vault"
        raise CloudError(f"{caller} cannot sign in to Resource Manager and Graph")

    if connection.gateway is None:
        return None
    if token is None and client == _ADMINISTRATOR:
        return CloudClient.of_principal(connection, _ADMINISTRATOR, is_observer=True)
    return CloudClient(connection.gateway, sign_in)


@contextmanager
def _optional(inventory: Inventory, what: str) -> Iterator[None]:
    """Turn a failed read into a warning, because only the audit permission is required."""
    try:
        yield
    except _UNREADABLE as error:
        inventory.warnings.add(f"{what} could not be read: {error}")


def _read_names(inventory: Inventory, connection: Connection, cloud: CloudClient | None) -> set[str]:
    """Add unique names to the inventory, and return the object ids that have one."""
    labels = {}
    with _optional(inventory, "the names of identities"):
        for collection, kind in (("servicePrincipals", "service principal"), ("groups", "group")):
            items = cloud.items(f"/v1.0/{collection}", azure_hosts.GRAPH, "@odata.nextLink") if cloud else ()
            for item in items:
                is_managed = item.get("servicePrincipalType") == "ManagedIdentity"
                labels[item["id"]] = f"{item['displayName']} ({'managed identity' if is_managed else kind})"
    counts = Counter(labels.values())
    for object_id, label in labels.items():
        inventory.names[object_id] = label if counts[label] == 1 else f"{label} {object_id}"
    built_in = {"managed-identity": development_client.object_id(connection.pool_id, "managed-identity")}
    for name, principal in (built_in | principal_names.load(connection)).items():
        inventory.names[principal] = name
        is_seed_name = development_client.PRINCIPAL_NAME.fullmatch(name)  # Microsoft's names may have spaces
        if is_seed_name and principal == development_client.object_id(connection.pool_id, name):
            inventory.seed_names[principal] = name
    return set(filter(GUID.fullmatch, inventory.names))


def _resolve(text: str, inventory: Inventory) -> str:
    if GUID.fullmatch(text):
        return text.lower()
    if text.startswith("client/"):
        return text
    names = inventory.names.items()
    matches = [principal for principal, name in names if name == text]
    matches = matches or [principal for principal, name in names if name.rpartition(" (")[0] == text]
    if len(matches) != 1:
        problem = "several principals are" if matches else "no principal is"
        raise InvalidField(f"{problem} named {text}: use an object ID or client/NAME", field="principal")
    return matches[0]


def _read_grants(inventory: Inventory, pools: Mapping[str, Pool], cloud: CloudClient | None) -> None:
    azure_roles = dict(BUILT_IN)
    if cloud:
        with _optional(inventory, "the custom roles of vaults"):
            azure_roles = dict(_azure_roles(cloud)) | azure_roles
    for hsm, pool in pools.items():
        with _optional(inventory, f"the role assignments of {hsm}"):
            local_roles = {
                role.role_definition_id: Role(
                    role.role_name, _current_names(role.data_actions) - _current_names(role.not_data_actions)
                )
                for role in pool.list_role_definitions()
            }
            for assignment in pool.list_role_assignments(""):
                guid = assignment.role_definition_id
                if role := local_roles.get(guid) or azure_roles.get(guid):
                    is_local = any(action.startswith(roles.PREFIX) for action in role.actions)
                    grant = Grant(role, assignment.scope, hsm if is_local else "", assignment.condition)
                    inventory.grants[assignment.principal_id].append(grant)


def _azure_roles(cloud: CloudClient) -> Iterator[tuple[str, Role]]:
    path = f"{cloud.subscription}/providers/Microsoft.Authorization/roleDefinitions"
    for definition in cloud.items(f"{path}?api-version=2022-04-01&$filter=atScopeAndBelow()"):
        actions = frozenset(
            action.full_name
            for block in definition["properties"]["permissions"]
            for action in vault_access.VaultAction
            if action_patterns.allows(block["dataActions"], block["notDataActions"], action.full_name)
        )
        yield definition["name"], Role(definition["properties"]["roleName"], actions)


def _read_vaults(inventory: Inventory, pool: Pool, cloud: CloudClient | None) -> None:
    groups = {}
    if cloud:
        with _optional(inventory, "the resource groups of vaults"):
            target = f"{cloud.subscription}/providers/Microsoft.KeyVault/vaults?api-version=2026-02-01"
            groups = {
                item["name"].lower(): ResourceId.parse(item["id"]).group for item in cloud.items(target)
            }
    with _optional(inventory, "the access policies of vaults"):
        for vault in (*pool.list_vaults(deleted=True), *pool.list_vaults()):
            inventory.vaults[vault.name] = Vault(groups.get(vault.name, ""), vault.uses_access_policies)
            for policy in vault.access_policies:
                for permission in policy.permissions:
                    actions = frozenset(action.full_name for action in vault_access.allowed_by((permission,)))
                    grant = Grant(
                        Role(permission, actions), roles.vault_scope(vault.name), is_access_policy=True
                    )
                    inventory.grants[policy.principal_id].append(grant)


def _current_names(names: Sequence[str]) -> frozenset[str]:
    """Add Azure's name for each data action that a custom role lists under a former name."""
    return frozenset(names) | {action.full_name for action in roles.named_actions(names)}
