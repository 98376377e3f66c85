"""mhsm vault: create and manage key vaults."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from hsm_pool.cli.common.lazy import Deferred, LazyGroup, Sections
from hsm_pool.cli.common.options import CommonOptions, as_administrator, request_id_option, yes_option
from hsm_pool.cli.common.prompts import confirm_by_name
from hsm_pool.cli.common.suggestions import with_pool_options
from hsm_pool.cli.vaults.vault_objects import document
from hsm_pool.client.command_lines import command
from hsm_pool.client.connection import load_connection
from hsm_pool.common.azure import azure_hosts
from hsm_pool.limits import RECOVERABLE_DAYS_MAX, RECOVERABLE_DAYS_MIN

if TYPE_CHECKING:
    from mhsm.vaults.v1 import vaults_pb2

_SECTIONS: Sections = {
    "Commands": [
        "create list show update set-policy",
        Deferred("run", ".vaults.vault_run_command:run", "Run a program that finds vaults by their names."),
        "delete recover purge failover failback",
    ],
}
_purge_protection_option = click.option(
    "--purge-protection",
    is_flag=True,
    help="Forbid purging before the scheduled purge date. Cannot be turned off.",
)


@click.group("vault", cls=LazyGroup, sections=_SECTIONS)
def vault_group() -> None:
    """Manage vaults. Each has its own keys, secrets and certificates."""


@vault_group.command("create")
@click.argument("name")
@click.option(
    "--administrator",
    "administrators",
    metavar="PRINCIPAL",
    multiple=True,
    help="Principal with full access, client/NAME or a GUID; by default the pool's built-in clients.",
)
@click.option("--access-policies", is_flag=True, help="Authorize with access policies instead of RBAC.")
@click.option(
    "--recoverable-days",
    type=click.IntRange(RECOVERABLE_DAYS_MIN, RECOVERABLE_DAYS_MAX),
    default=RECOVERABLE_DAYS_MAX,
    show_default=True,
    metavar="DAYS",
    help="Days for which deleted objects can be recovered.",
)
@_purge_protection_option
@click.option(
    "--sku",
    type=click.Choice(["standard", "premium"]),
    help="Azure's pricing tier. Azure rejects HSM keys in a standard vault, so the pool reports "
    "them (mhsm help compatibility-rules).",
)
@request_id_option
@as_administrator
def create(
    name: str,
    administrators: tuple[str, ...],
    recoverable_days: int,
    sku: str | None,
    purge_protection: bool,
    access_policies: bool,
    request_id: str,
    common: CommonOptions,
) -> None:
    """Create a vault."""
    from hsm_pool.seed import default_administrators

    with common.connect() as pool:
        created = pool.create_vault(
            name,
            administrators=administrators or default_administrators(pool.connection),
            recoverable_days=recoverable_days,
            sku=sku or "",
            purge_protection=purge_protection,
            uses_access_policies=access_policies,
            request_id=request_id,
        )
    env = with_pool_options(command("mhsm env --vault {}", created.name))
    next_steps = f'eval "$({env})"\n' + command("mhsm secret set NAME --vault {} --file FILE", created.name)
    if pool.connection.gateway:
        azure_url = azure_hosts.vault_url(created.name)
        if _document(created, common)["url"] != azure_url:
            next_steps = f"under mhsm run, or through the pool's proxy, the URL is {azure_url}\n{next_steps}"
    _report(created, common, f"created {created.name}", next_steps)


@vault_group.command("list")
@click.option("--deleted", is_flag=True, help="List the soft-deleted vaults.")
@as_administrator
def list_(deleted: bool, common: CommonOptions) -> None:
    """List the vaults."""
    with common.connect() as pool:
        vaults = list(pool.list_vaults(deleted))
    documents = [_document(entry, common) for entry in vaults]
    if not vaults:
        common.report({"vaults": []}, text="no vaults", next_steps="mhsm vault create NAME")
        return
    rows = [(entry["name"], entry["url"], str(entry["object_count"])) for entry in documents]
    common.report_table({"vaults": documents}, ("name", "url", "objects"), rows)


@vault_group.command("show")
@click.argument("name")
@as_administrator
def show(name: str, common: CommonOptions) -> None:
    """Show a vault, even if it is soft-deleted."""
    with common.connect() as pool:
        vault = pool.get_vault(name)
    next_steps = "" if vault.HasField("deleted_time") else command("mhsm secret list --vault {}", vault.name)
    _report(vault, common, vault.name, next_steps)


@vault_group.command("update")
@click.argument("name")
@click.option(
    "--access-policies/--roles",
    "access_policies",
    default=None,
    help="Authorize with access policies or RBAC.",
)
@_purge_protection_option
@click.option(
    "--allow-network",
    "networks",
    multiple=True,
    help="Allow REST and gRPC requests only from this network, e.g. 203.0.113.0/24; repeatable.",
)
@click.option("--allow-all-networks", is_flag=True, help="Allow requests from any network.")
@request_id_option
@as_administrator
def update(
    name: str,
    networks: tuple[str, ...],
    access_policies: bool | None,
    purge_protection: bool,
    allow_all_networks: bool,
    request_id: str,
    common: CommonOptions,
) -> None:
    """Update a vault's access settings. Omitted settings are unchanged."""
    if access_policies is None and not (networks or purge_protection or allow_all_networks):
        raise click.UsageError("nothing to change: give at least one option")
    with common.connect() as pool:
        changed = pool.update_vault(
            name,
            uses_access_policies=access_policies,
            purge_protection=purge_protection,
            allowed_networks=networks if networks or allow_all_networks else None,
            request_id=request_id,
        )
    _report(changed, common, f"changed {changed.name}", command("mhsm vault show {}", changed.name))


@vault_group.command("set-policy")
@click.argument("name")
@click.option(
    "--assignee",
    required=True,
    help="Principal whose policy to set: client/NAME, or the object ID (GUID) in its token.",
)
@click.option(
    "--permission",
    "permissions",
    multiple=True,
    help="Permission to grant, such as secrets/get, keys/sign or certificates/all; repeatable. "
    "Omit it to remove the policy.",
)
@request_id_option
@as_administrator
def set_policy(
    name: str, assignee: str, permissions: tuple[str, ...], request_id: str, common: CommonOptions
) -> None:
    """Set a principal's access policy."""
    with common.connect() as pool:
        changed = pool.update_vault(name, access_policies={assignee: permissions}, request_id=request_id)
    what = f"may do {', '.join(permissions)}" if permissions else "has no policy"
    text, next_steps = f"{assignee} {what} in {changed.name}", command("mhsm vault show {}", changed.name)
    if not changed.uses_access_policies:
        text = f"stored, but without effect: {changed.name} uses RBAC"
        next_steps = command(
            "mhsm vault update {} --access-policies\nmhsm role assignment create --help", changed.name
        )
    _report(changed, common, text, next_steps)


@vault_group.command("delete")
@click.argument("name")
@request_id_option
@as_administrator
def delete(name: str, request_id: str, common: CommonOptions) -> None:
    """Soft-delete a vault with all it holds."""
    with common.connect() as pool:
        deleted = pool.delete_vault(name, request_id)
    _report(deleted, common, f"deleted {deleted.name}", command("mhsm vault recover {}", deleted.name))


@vault_group.command("recover")
@click.argument("name")
@request_id_option
@as_administrator
def recover(name: str, request_id: str, common: CommonOptions) -> None:
    """Recover a soft-deleted vault."""
    with common.connect() as pool:
        recovered = pool.recover_deleted_vault(name, request_id)
    _report(recovered, common, f"recovered {recovered.name}", command("mhsm vault show {}", recovered.name))


@vault_group.command("failover")
@click.argument("name")
@request_id_option
@as_administrator
def failover(name: str, request_id: str, common: CommonOptions) -> None:
    """Make a vault read-only, as in a regional failover. Requires a testing pool."""
    with common.connect() as pool:
        name = pool.fail_over_vault(name, request_id).vault
    common.report(
        {"name": name, "failed_over": True},
        text=f"failed over {name}: it is read-only",
        next_steps=command("mhsm vault failback {}", name),
    )


@vault_group.command("failback")
@click.argument("name")
@as_administrator
def failback(name: str, common: CommonOptions) -> None:
    """Make a failed-over vault writable again."""
    with common.connect() as pool:
        was_failed_over = pool.fail_back_vault(name)
        name = pool.get_vault(name).name
    text = f"failed back {name}" if was_failed_over else f"{name} is not failed over"
    common.report({"name": name, "failed_over": False}, text=text)


@vault_group.command("purge")
@click.argument("name")
@yes_option
@request_id_option
@as_administrator
def purge(name: str, yes: bool, request_id: str, common: CommonOptions) -> None:
    """Destroy a soft-deleted vault and all it holds."""
    prompt = "type the vault's name to destroy it permanently"
    if not yes:
        confirm_by_name(prompt, name, command("mhsm vault purge {} --yes", name))
    with common.connect() as pool:
        pool.purge_deleted_vault(name, request_id)
    common.report({"purged": name}, text=f"purged {name}", next_steps="mhsm vault list")


def _document(vault: vaults_pb2.Vault, common: CommonOptions) -> dict[str, Any]:
    from hsm_pool.cloud.programs.vault_urls import url_for_programs

    return {
        **document(vault),
        "object_count": vault.object_count,
        "url": url_for_programs(load_connection(common.data_dir), vault.name),
    }


def _report(vault: vaults_pb2.Vault, common: CommonOptions, text: str, next_steps: str) -> None:
    result = _document(vault, common)
    lines = [text, *([f"  {result['url']}"] if result["url"] else [])]
    lines.append(f"  {vault.recoverable_days} days to recover what is deleted")
    if vault.purge_protection:
        lines.append("  purge protection")
    if vault.uses_access_policies:
        lines.append("  access policies decide who may use it")
        lines += [
            f"    {policy.principal_id}: {', '.join(policy.permissions)}" for policy in vault.access_policies
        ]
    if vault.allowed_networks:
        lines.append(f"  reachable from {', '.join(vault.allowed_networks)} only")
    if vault.HasField("deleted_time"):
        lines.append(f"  soft-deleted; it will be purged at {vault.scheduled_purge_time.ToJsonString()}")
    common.report({"vault": result}, text=lines, next_steps=next_steps)
