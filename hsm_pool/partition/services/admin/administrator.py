"""Tells the token issuer whether the administrator's certificate still has its role."""

from __future__ import annotations

import math

from hsm_pool.common.administrator_role import PRINCIPAL, RoleState
from hsm_pool.errors import Cause, MHSMError, PermissionDenied, RestoreState
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.access.roles import DataAction
from hsm_pool.partition.core.state import View
from hsm_pool.partition.deadline import Deadline, WouldBlock
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.status import PartitionState
from hsm_pool.partition.services.pipeline.call import wall_time_ms
from hsm_pool.partition.store.peers import Stopped


class Administrator:
    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    def must_run_ceremony(self) -> bool:
        """Return whether the pool waits to be activated or unlocked."""
        status = self._partition.status
        return status.state is PartitionState.PROVISIONED or status.cause is Cause.NOBODY_HOLDS_KEYS

    def role_state(self) -> RoleState:
        """Do a linearizable read without blocking. An idle partition wakes up, so a retry succeeds."""
        if self.must_run_ceremony():
            return RoleState.NOT_ENFORCED
        try:
            return self._partition.serving().replica.read(_decide, Deadline(math.inf, inline=True)).value
        except (MHSMError, WouldBlock, Stopped):
            return RoleState.UNKNOWN


def _decide(view: View) -> RoleState:
    def check(action: DataAction) -> None:
        roles.check(view, roles.Access((PRINCIPAL,), action, time_ms=wall_time_ms()))

    try:
        check(DataAction.ROLE_ASSIGNMENTS_WRITE)
    except PermissionDenied:
        return RoleState.DENIED
    except RestoreState:
        # A restore suspends that action. The roles may be incomplete, so a denial here counts as UNKNOWN.
        check(DataAction.RESTORE_START)
    return RoleState.GRANTED
