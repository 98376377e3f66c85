"""The pure core's RBAC decisions against the reference model, command by command (G2, G8).

After any change to role assignments or definitions, every principal has exactly the permissions that the
model predicts, at every scope and for all data actions.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import seed as seeded
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule, run_state_machine_as_test

from hsm_pool.errors import MHSMError
from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.access.roles import Access, DataAction
from hsm_pool.partition.core.commands import (
    Command,
    CreateRoleAssignment,
    CreateRoleDefinition,
    DeleteRoleAssignment,
    DeleteRoleDefinition,
)
from hsm_pool.partition.core.model import POOL, PoolRecord, RoleAssignment, RoleDefinitionRecord
from hsm_pool.partition.core.state import Overlay
from tests.simulation.model.reference import Assignment, ReferencePool, Refused
from tests.support.role_tables import ACTIONS, GUIDS
from tests.support.states import MutableState

pytestmark = pytest.mark.slow

CUSTOM = [f"00000000-0000-4000-8000-{number:012x}" for number in range(3)]

principals = st.sampled_from(["client/ann", "client/bob"])
scopes = st.sampled_from(["/", "/keys", "/keys/a", "/keys/A", "/keys/b"])
every_role = st.sampled_from([*GUIDS.values(), *CUSTOM, *CUSTOM])
custom = st.sampled_from([*CUSTOM, GUIDS["Crypto User"]])
data_actions = st.frozensets(st.sampled_from(sorted(ACTIONS)), min_size=1)


class RoleMachine(RuleBasedStateMachine):
    """Commands on an overlay that is committed now and then."""

    def __init__(self) -> None:
        super().__init__()
        self.state = MutableState()
        self.state.apply({POOL: PoolRecord(7)})
        self.overlay = Overlay(self.state)
        self.reference = ReferencePool()
        self.names: list[tuple[str, str]] = []
        """(name, scope) of each assignment that was asked for."""
        self.checked = False
        """Whether the permissions were compared after the last change."""

    def compare(self, command: Command, model: Callable[[], None]) -> None:
        """Apply a command to the core and the model; both must give the same error, or none."""
        reason = wanted = ""
        changes_before = dict(self.overlay.changes)
        try:
            self.overlay.put(dispatch.apply(command, self.overlay).changes)
            self.checked = False
        except MHSMError as error:
            reason = error.reason
            assert self.overlay.changes == changes_before
        try:
            model()
        except Refused as refused:
            wanted = refused.reason
        assert reason == wanted, command

    @rule(principal=principals, role=every_role, scope=scopes)
    def assign(self, principal: str, role: str, scope: str) -> None:
        name = f"name-{len(self.names)}"
        self.names.append((name, scope))
        command = CreateRoleAssignment(RoleAssignment(name, principal, role, scope))
        self.compare(command, lambda: self.reference.assign(name, Assignment(principal, role, scope)))

    @rule(data=st.data(), scope=scopes)
    def revoke(self, data: st.DataObject, scope: str) -> None:
        name, at = data.draw(st.sampled_from([*self.names, ("unknown", scope)]))
        self.compare(DeleteRoleAssignment(at, name), lambda: self.reference.revoke(name, at))

    @rule(data=st.data(), scope=scopes)
    def revoke_elsewhere(self, data: st.DataObject, scope: str) -> None:
        """An assignment is identified by its scope as well as its name."""
        name, _ = data.draw(st.sampled_from([*self.names, ("unknown", scope)]))
        self.compare(DeleteRoleAssignment(scope, name), lambda: self.reference.revoke(name, scope))

    @rule(role=custom, allowed=data_actions, excluded=data_actions)
    def define(self, role: str, allowed: frozenset[str], excluded: frozenset[str]) -> None:
        record = RoleDefinitionRecord(
            role, f"role {role}", "", tuple(sorted(allowed)), tuple(sorted(excluded))
        )
        command = CreateRoleDefinition(record)
        self.compare(command, lambda: self.reference.define(role, allowed, excluded))

    @rule(role=custom)
    def undefine(self, role: str) -> None:
        self.compare(DeleteRoleDefinition(role), lambda: self.reference.undefine(role))

    @rule()
    def commit(self) -> None:
        if self.overlay.changes:
            self.checked = False
        self.state.apply(self.overlay.changes)
        self.overlay = Overlay(self.state)

    @invariant()
    def everybody_may_do_what_the_reference_says(self) -> None:
        if self.checked:
            return
        self.checked = True
        for principal in ("client/ann", "client/bob", "client/nobody"):
            for scope in ("/", "/keys/a", "/keys/A", "/keys/b", "/keys/c"):
                seen = {action.value for action in DataAction if self.permitted(principal, action, scope)}
                assert seen == {action for action in ACTIONS if self.wanted(principal, action, scope)}

    def permitted(self, principal: str, action: DataAction, scope: str) -> bool:
        try:
            roles.check(self.overlay, Access((principal,), action, scope))
        except MHSMError as error:
            assert error.reason == "PERMISSION_DENIED"
            return False
        return True

    def wanted(self, principal: str, action: str, scope: str) -> bool:
        try:
            self.reference.permit(principal, action, scope)
        except Refused:
            return False
        return True


@pytest.mark.longer_with_soak
@pytest.mark.timeout(1800)
def test_the_core_decides_roles_as_the_reference(full: bool, soak: bool, seed: int) -> None:
    """G2, G8: 8 scenarios of up to 30 commands (50 with --full, 400 with --soak)."""
    chosen = settings(
        max_examples=400 if soak else 50 if full else 8,
        stateful_step_count=30,
        deadline=None,
        database=None,
        suppress_health_check=list(HealthCheck),
    )
    run_state_machine_as_test(seeded(seed)(RoleMachine), settings=chosen)
