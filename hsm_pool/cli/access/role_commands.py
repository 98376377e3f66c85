"""mhsm role: role definitions and role assignments (local RBAC)."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import click
from google.protobuf.json_format import MessageToDict

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import CommonOptions, as_administrator, request_id_option
from hsm_pool.cli.common.plain_table import align
from hsm_pool.client import principal_names
from hsm_pool.client.command_lines import command
from hsm_pool.client.connection import Connection
from hsm_pool.client.pool import Pool
from hsm_pool.common import durations
from hsm_pool.common.azure import microsoft_applications
from hsm_pool.common.guids import GUID
from hsm_pool.data_directory import development_client
from hsm_pool.errors import PermissionDenied
from hsm_pool.partition.core.access import azure_roles, resource_scopes
from hsm_pool.partition.core.access.host_access import HOST_ROLES, PAYMENT_HOST
from hsm_pool.partition.core.access.roles import BUILT_IN_ROLES
from hsm_pool.partition.core.access.vault_access import VAULT_ROLES
from mhsm.roles.v1 import roles_pb2

_HSM_PREFIX = "Managed HSM "
_VAULT_PREFIX = "Key Vault "
_GUID_START = re.compile(r"[0-9a-fA-F]{7,}-|[0-9a-fA-F]{32}")
"""Recognizes a mistyped GUID, which would also be a valid name."""
_scope = click.option(
    "--scope",
    default="/",
    show_default=True,
    help="Scope of the assignment: / or /keys for the whole pool, /keys/NAME for one key, "
    "/vaults/NAME for a vault, or the id of a subscription, resource group or resource.",
)


@click.group("role", cls=LazyGroup, sections={"Commands": ["assignment definition delay"]})
def role_group() -> None:
    """Manage RBAC: role definitions, and role assignments at a scope."""


@role_group.group("definition")
def definition_group() -> None:
    """Manage built-in and custom role definitions."""


@role_group.group("assignment")
def assignment_group() -> None:
    """Manage role assignments."""


@role_group.command("delay", short_help="Delay the effect of new role assignments, as in Azure.")
@click.argument("duration")
@request_id_option
@as_administrator
def delay(duration: str, request_id: str, common: CommonOptions) -> None:
    """Make new role assignments take effect only after DURATION, as in Azure.

    DURATION is at most 10m on the pool's clock, and 0s turns the delay off. The pool must have been created
    with --testing.
    """
    with common.connect() as pool:
        pool.set_role_delay(duration, request_id)
    seconds = durations.parse_ms(duration, "duration") // 1000
    when = f"after {durations.format_ms(1000 * seconds)}" if seconds else "immediately"
    common.report({"delay_seconds": seconds}, text=f"new role assignments take effect {when}")


@definition_group.command("list", short_help="List the roles of the Managed HSM and of vaults.")
@as_administrator
def list_definitions(common: CommonOptions) -> None:
    """List all role definitions: first the Managed HSM's roles, then the vault roles."""
    with common.connect() as pool:
        roles = definitions(pool)
    common.report(
        {"role_definitions": [MessageToDict(entry) for entry in roles]},
        text=[f"{entry.role_definition_id}  {entry.role_name}" for entry in roles],
        next_steps="mhsm role definition show NAME",
    )


@definition_group.command("show")
@click.argument("role")
@as_administrator
def show_definition(role: str, common: CommonOptions) -> None:
    """Show a role, by name or GUID, with its data actions."""
    with common.connect() as pool:
        definition = _find_role(pool, role)
    _report_definition(definition, common, f"{definition.role_name} ({definition.role_definition_id})", "")


@definition_group.command("create", short_help="Create a custom role.")
@click.argument("name")
@click.option(
    "--data-action",
    "data_actions",
    multiple=True,
    required=True,
    help="Data action that the role allows; repeatable.",
)
@click.option(
    "--not-data-action", "not_data_actions", multiple=True, help="Data action to exclude; repeatable."
)
@click.option("--description", default="", help="Description of the role.")
@click.option(
    "--id",
    "role_definition_id",
    default="",
    help="GUID of the role. An existing custom role with this GUID is replaced.",
)
@request_id_option
@as_administrator
def create_definition(
    name: str,
    data_actions: tuple[str, ...],
    not_data_actions: tuple[str, ...],
    description: str,
    role_definition_id: str,
    request_id: str,
    common: CommonOptions,
) -> None:
    """Create a custom role, e.g. --data-action keys/sign/action."""
    with common.connect() as pool:
        created = pool.create_role_definition(
            name,
            data_actions,
            not_data_actions=not_data_actions,
            description=description,
            role_definition_id=role_definition_id,
            request_id=request_id,
        )
    next_steps = command(
        "mhsm role assignment create --role {} --assignee client/NAME", created.role_definition_id
    )
    _report_definition(
        created, common, f"created {created.role_name} ({created.role_definition_id})", next_steps
    )


@definition_group.command("delete")
@click.argument("role")
@request_id_option
@as_administrator
def delete_definition(role: str, request_id: str, common: CommonOptions) -> None:
    """Delete a custom role. Its assignments then grant nothing."""
    with common.connect() as pool:
        deleted = pool.delete_role_definition(_find_role(pool, role).role_definition_id, request_id)
    _report_definition(deleted, common, f"deleted {deleted.role_name}", "mhsm role definition list")


@assignment_group.command("create")
@click.option("--role", required=True, help="Name or GUID of the role.")
@click.option(
    "--assignee",
    required=True,
    help="Principal to give the role to: the NAME of mhsm run --as, client/NAME for a client "
    "certificate, or an object ID (GUID).",
)
@_scope
@click.option("--name", default="", help="GUID of the assignment; a new one by default.")
@click.option("--condition", help="Azure ABAC condition that restricts a vault role to some secrets.")
@request_id_option
@as_administrator
def create_assignment(
    role: str,
    assignee: str,
    scope: str,
    name: str,
    condition: str | None,
    request_id: str,
    common: CommonOptions,
) -> None:
    """Give a role to a principal."""
    with common.connect() as pool:
        names = _read_role_names(pool)
        role_definition_id = _resolve_role_id(pool, role, scope)
        created = pool.create_role_assignment(
            _resolve_principal(pool.connection, assignee),
            role_definition_id,
            scope,
            name=name,
            condition=condition,
            request_id=request_id,
        )
        if created.principal_id != assignee.lower() and pool.connection.token_issuer:
            principal_names.record(pool.connection, assignee)
    _report_assignment(created, names, common, "has", _list_command(scope))


@assignment_group.command("list")
@click.option(
    "--scope",
    default="",
    help="Scope to list: / or /keys for the whole pool, /keys/NAME for one key, /vaults/NAME for a "
    "vault. By default, all scopes.",
)
@click.option("--assignee", default="", help="Only the assignments of this principal.")
@as_administrator
def list_assignments(scope: str, assignee: str, common: CommonOptions) -> None:
    """List all role assignments, or only those at one scope."""
    with common.connect() as pool:
        assignments = list(pool.list_role_assignments(scope, _resolve_principal(pool.connection, assignee)))
        names = _read_role_names(pool)
    rows = [("assignment", "principal", "role", "scope", "role's GUID")] + [
        (
            entry.name,
            entry.principal_id,
            _role_name(entry, names) or "-",
            entry.scope,
            entry.role_definition_id,
        )
        for entry in assignments
    ]
    conditions = [
        f"{entry.name} applies only if {_condition(entry)}" for entry in assignments if entry.condition
    ]
    common.report(
        {"role_assignments": [_assignment_document(entry, names) for entry in assignments]},
        text=[*align(rows), *conditions]
        if assignments
        else f"no role assignment{f' at {scope}' if scope else ''}",
        next_steps="mhsm role definition list",
    )


@assignment_group.command("show")
@click.argument("name")
@_scope
@as_administrator
def show_assignment(name: str, scope: str, common: CommonOptions) -> None:
    """Show a role assignment, by its GUID."""
    with common.connect() as pool:
        assignment = pool.get_role_assignment(name, scope)
        names = _read_role_names(pool)
    next_steps = command("mhsm role definition show {}", assignment.role_definition_id)
    _report_assignment(assignment, names, common, "has", next_steps)


@assignment_group.command("delete")
@click.argument("name")
@_scope
@request_id_option
@as_administrator
def delete_assignment(name: str, scope: str, request_id: str, common: CommonOptions) -> None:
    """Delete the role assignment with this GUID. Its access is revoked before the command returns."""
    with common.connect() as pool:
        names = _read_role_names(pool)
        deleted = pool.delete_role_assignment(name, scope, request_id)
    _report_assignment(deleted, names, common, "no longer has", _list_command(scope))


def definitions(pool: Pool) -> list[roles_pb2.RoleDefinition]:
    """Return the Managed HSM's roles, and the vault and Payment HSM roles, which Azure's list API omits."""
    vault_roles = (
        roles_pb2.RoleDefinition(
            role_definition_id=role.role_definition_id,
            role_name=role.role_name,
            description=role.description,
            role_type=roles_pb2.ROLE_TYPE_BUILT_IN,
            data_actions=sorted(action.full_name for action in role.data_actions),
        )
        for role in VAULT_ROLES.values()
    )
    payment_roles = map(pool.get_role_definition, HOST_ROLES if pool.connection.payment else ())
    return [*pool.list_role_definitions(), *vault_roles, *payment_roles]


def _resolve_principal(connection: Connection, assignee: str) -> str:
    """Replace a name at the development token issuer with its object ID. The pool validates other values."""
    application = microsoft_applications.find(assignee)
    if application and connection.token_issuer and not development_client.PRINCIPAL_NAME.fullmatch(assignee):
        return application.object_id(connection.pool_id)  # a URL or a name of several words
    is_name = development_client.PRINCIPAL_NAME.fullmatch(assignee) and not _GUID_START.match(assignee)
    if not (is_name and connection.token_issuer):
        return assignee
    object_id = development_client.object_id(connection.pool_id, assignee)
    if Path(connection.data_directory, "clients", f"{assignee}.crt").is_file():
        fail(
            f"--assignee {assignee} is ambiguous: a client certificate also has this name",
            f"for the certificate, use client/{assignee}\nfor a token, as in mhsm run --as, use {object_id}",
        )
    return object_id


def _resolve_role_id(pool: Pool, role: str, scope: str) -> str:
    if GUID.fullmatch(role):
        return role
    for known in azure_roles.MANAGEMENT_ROLES if _is_azure_scope(scope) else ():
        if known.role_name.casefold() == role.casefold():
            return known.role_definition_id
    return _find_role(pool, role, scope).role_definition_id


def _is_azure_scope(scope: str) -> bool:
    return scope.lower().startswith(resource_scopes.PREFIXES)


def _find_role(pool: Pool, role: str, scope: str = "/") -> roles_pb2.RoleDefinition:
    """Return a role definition by its GUID or its name.

    A built-in role's prefix, "Managed HSM" or "Key Vault", may be omitted. If the short name matches a role
    with each prefix, a vault ``scope`` selects the Key Vault role, and any other scope the Managed HSM role.
    """
    if GUID.fullmatch(role):
        return pool.get_role_definition(role)
    by_name = {definition.role_name.casefold(): definition for definition in definitions(pool)}
    prefixes = (_VAULT_PREFIX, _HSM_PREFIX) if _is_azure_scope(scope) else (_HSM_PREFIX, _VAULT_PREFIX)
    for wanted in (role, *(prefix + role for prefix in prefixes)):
        if wanted.casefold() in by_name:
            return by_name[wanted.casefold()]
    fail(f"no role is named {role}", "mhsm role definition list")


def _read_role_names(pool: Pool) -> dict[str, str]:
    """Return role names by GUID. A caller that may not list roles gets only the built-in ones."""
    names = {guid: role.role_name for guid, role in azure_roles.BUILT_IN.items()}
    try:
        return names | {
            definition.role_definition_id: definition.role_name for definition in definitions(pool)
        }
    except PermissionDenied:
        hsm_roles = {role.role_definition_id: role.role_name for role in BUILT_IN_ROLES.values()}
        hsm_roles[PAYMENT_HOST.role_definition_id] = PAYMENT_HOST.role_name
        return names | hsm_roles


def _list_command(scope: str) -> str:
    return command("mhsm role assignment list --scope {}", scope)


def _report_definition(
    definition: roles_pb2.RoleDefinition, common: CommonOptions, text: str, next_steps: str
) -> None:
    lines = [text, *(f"  {action}" for action in definition.data_actions)]
    lines += [f"  not {action}" for action in definition.not_data_actions]
    value = {"role_definition": MessageToDict(definition)}
    common.report(value, text=lines, next_steps=next_steps)


def _role_name(assignment: roles_pb2.RoleAssignment, names: dict[str, str]) -> str | None:
    """Return the name of an assignment's role, or None if the role is deleted or unknown."""
    return names.get(assignment.role_definition_id)


def _condition(assignment: roles_pb2.RoleAssignment) -> str:
    return " ".join(assignment.condition.split())


def _assignment_document(assignment: roles_pb2.RoleAssignment, names: dict[str, str]) -> dict[str, Any]:
    return {**MessageToDict(assignment), "roleName": _role_name(assignment, names)}


def _report_assignment(
    assignment: roles_pb2.RoleAssignment,
    names: dict[str, str],
    common: CommonOptions,
    has: str,
    next_steps: str,
) -> None:
    role = _role_name(assignment, names) or "an unknown role"
    lines = [
        f"{assignment.principal_id} {has} {role} ({assignment.role_definition_id}) at {assignment.scope}",
        f"  assignment {assignment.name}",
    ]
    if assignment.condition:
        lines.append(f"  only if {_condition(assignment)}")
    value = {"role_assignment": _assignment_document(assignment, names)}
    common.report(value, text=lines, next_steps=next_steps)
