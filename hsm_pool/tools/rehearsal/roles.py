"""Creates test roles and role assignments, and checks that a disaster recovery rehearsal restores them."""

from __future__ import annotations

from hsm_pool.client import principal_names
from hsm_pool.client.pool import Pool
from hsm_pool.data_directory import development_client

_KEY_SCOPES = ("/keys/rehearsal-00000", "/keys/rehearsal-00001")


def create(administrator: Pool) -> None:
    """Create two custom roles, and create assignments of custom and built-in roles at pool and key scopes."""
    signers = administrator.create_role_definition(
        "Rehearsal signers", ["keys/read/action", "keys/sign/action"], description="sign and read"
    )
    others = administrator.create_role_definition(
        "Rehearsal others",
        ["keys/read/action", "keys/verify/action"],
        not_data_actions=["keys/read/action"],
    )
    built_in = [role.role_definition_id for role in administrator.list_role_definitions()][:3]
    for number, role in enumerate([signers.role_definition_id, others.role_definition_id, *built_in]):
        administrator.create_role_assignment(f"client/rehearsal-{number}", role)
        for scope in _KEY_SCOPES:
            administrator.create_role_assignment(f"client/rehearsal-{number}", role, scope)


def record(administrator: Pool) -> set[bytes]:
    """Return all of the pool's role definitions and assignments, serialized."""
    # A restore moves the built-in principals' assignments to their IDs in the new pool.
    pool_id = administrator.connection.pool_id
    names = {development_client.object_id(pool_id, name): name for name in principal_names.BUILT_IN}
    recorded = {role.SerializeToString(deterministic=True) for role in administrator.list_role_definitions()}
    for scope in ("/", *_KEY_SCOPES):
        for assignment in administrator.list_role_assignments(scope):
            assignment.principal_id = names.get(assignment.principal_id, assignment.principal_id)
            recorded.add(assignment.SerializeToString(deterministic=True))
    return recorded


def mismatches(before: set[bytes], administrator: Pool) -> list[str]:
    """Return the differences between a pool's current roles and the earlier snapshot ``before``."""
    after = record(administrator)
    lost, added = len(before - after), len(after - before)
    return [f"{lost} roles or assignments are lost, {added} are unexpected"] if lost or added else []
