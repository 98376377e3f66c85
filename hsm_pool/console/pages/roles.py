"""The role assignments of the whole pool and of each vault, and their role definitions."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from starlette.responses import Response

from hsm_pool.cli.access.role_commands import definitions
from hsm_pool.client.pool import Pool
from hsm_pool.console.assignments import Assignments
from hsm_pool.console.clients import ADMINISTRATOR
from hsm_pool.console.forms import Action, Done, Field, Form, Values, choices
from hsm_pool.console.principals import require_id
from hsm_pool.console.visit import Page, Visit, url
from hsm_pool.errors import PermissionDenied
from hsm_pool.partition.core.access.resource_scopes import RESOURCES
from hsm_pool.partition.core.access.roles import WHOLE_POOL, vault_of_scope
from hsm_pool.partition.core.access.vault_access import VAULT_ROLES
from mhsm.roles.v1 import roles_pb2

_ASSIGNMENTS_SHOWN: Final = 200


def _select_vault(visit: Visit) -> None:
    """Set the visit's vault (empty for the whole pool), menu section and breadcrumbs from its URL."""
    vault = visit.vault = visit.name("vault", required=False)
    visit.section = "vaults" if vault else "roles"
    visit.trail = [("Vaults", "/vaults")] if vault else []


def _list_url(vault: str) -> str:
    return f"/vaults/{vault}/roles" if vault else "/roles"


def _roles(pool: Pool, vault: str) -> list[roles_pb2.RoleDefinition]:
    """Return the role definitions that apply to vaults, or to the Managed HSM if ``vault`` is empty."""
    return [role for role in definitions(pool) if (role.role_definition_id in VAULT_ROLES) == bool(vault)]


def _is_in_every_vault(entry: roles_pb2.RoleAssignment) -> bool:
    return entry.scope == WHOLE_POOL and entry.role_definition_id in VAULT_ROLES


def _applies_in(vault: str, entry: roles_pb2.RoleAssignment, assignments: Assignments) -> bool:
    if entry.scope.startswith(RESOURCES):
        return assignments.covers(entry.scope, f"/vaults/{vault}") is not False
    return _is_in_every_vault(entry) or vault_of_scope(entry.scope) == vault.lower()


def _list(visit: Visit) -> Response:
    _select_vault(visit)
    vault = visit.vault
    visit.title, visit.tab = vault or "Roles", "roles"
    pool, search = visit.pool(ADMINISTRATOR), visit.parameter("search").strip()
    roles = _roles(pool, vault)
    names = {role.role_definition_id: role.role_name for role in roles}
    rows, label, assignments = [], visit.principals.label, Assignments(pool, visit.cloud)
    for entry in pool.list_role_assignments(""):
        if vault and not _applies_in(vault, entry, assignments):
            continue
        name = names.get(entry.role_definition_id) or assignments.role(entry.role_definition_id).name
        searched = f"{label(entry.principal_id)} {entry.principal_id} {name} {entry.scope}"
        if search.casefold() in searched.casefold():
            rows.append((entry, name))
    rows.sort(
        key=lambda row: (vault_of_scope(row[0].scope), label(row[0].principal_id), row[1], row[0].scope)
    )
    policies = None
    if vault:
        with suppress(PermissionDenied):
            record = pool.get_vault(vault)
            policies = record.access_policies if record.uses_access_policies else None
    return visit.render(
        "roles.html",
        rows=rows[:_ASSIGNMENTS_SHOWN],
        total=len(rows),
        is_in_every_vault=_is_in_every_vault,
        roles=roles,
        search=search,
        policies=policies,
    )


def _assign(visit: Visit) -> Form:
    _select_vault(visit)
    back = _list_url(visit.vault)
    pool, suggested = visit.pool(ADMINISTRATOR), visit.parameter("role")
    roles = definitions(pool) if suggested else _roles(pool, visit.vault)
    ids = {role.role_name: role.role_definition_id for role in roles}
    label = visit.principals.label

    def run(values: Values) -> Done:
        assignee = require_id(values["assignee"], "assignee")
        created = pool.create_role_assignment(assignee, ids[values["role"]], values["scope"])
        where = "in every vault" if _is_in_every_vault(created) else f"at {created.scope}"
        listed = url(_list_url(vault_of_scope(created.scope)), search=created.principal_id)
        return Done(f"Assigned {values['role']} to {label(created.principal_id)} {where}.", listed)

    widest = f"/vaults/{visit.vault}" if visit.vault else WHOLE_POOL
    narrower = f"{widest}/secrets/NAME" if visit.vault else "/keys/NAME or /vaults/VAULT/secrets/NAME"
    fields = [
        Field(
            "role",
            "Role",
            required=True,
            choices={"": "--role ROLE", **choices("--role", list(ids))},
            default=suggested,
        ),
        Field(
            "assignee",
            "Principal",
            "--assignee",
            required=True,
            default=visit.principals.input_for(visit.parameter("assignee")),
            help="A name from a seed file or from mhsm run --as, an object ID, or client/NAME.",
            aliases=visit.principals.ids,
            suggests_aliases=True,
        ),
        Field(
            "scope",
            "Scope",
            "--scope",
            required=True,
            default=visit.parameter("scope") if suggested else widest,
            help=f"For one object, use a scope such as {narrower}.",
        ),
    ]
    return Form("Assign a role", "Assign", ["mhsm", "role", "assignment", "create"], run, back, "", fields)


def _remove(visit: Visit) -> Form:
    _select_vault(visit)
    back = _list_url(visit.vault)
    pool = visit.pool(ADMINISTRATOR)
    assignment = pool.get_role_assignment(visit.name("name"), visit.parameter("scope"))
    principal = visit.principals.label(assignment.principal_id)

    def run(_: Values) -> Done:
        pool.delete_role_assignment(assignment.name, assignment.scope)
        return Done(f"Removed a role assignment of {principal}.")

    words = ["mhsm", "role", "assignment", "delete", assignment.name, "--scope", assignment.scope]
    description = f"{principal} loses this role at {assignment.scope} immediately."
    return Form("Remove the role assignment", "Remove", words, run, back, description, destructive=True)


PAGES: Final[dict[str, Page]] = {"/roles": _list, "/vaults/{vault}/roles": _list}
ACTIONS: Final[dict[str, Action]] = {"role/assign": _assign, "role/remove": _remove}
