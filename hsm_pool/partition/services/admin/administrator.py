"""Decides whether the administrator's certificate has its role, for issuers and provisional tokens."""

from __future__ import annotations

import math

from hsm_pool.common.azure.administrator_role import PRINCIPAL, RoleState
from hsm_pool.errors import Cause, MHSMError, PermissionDenied, RestoreState
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.access.roles import DataAction
from hsm_pool.partition.core.state import View
from hsm_pool.partition.deadline import Deadline, WouldBlock
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.status import PartitionState
from hsm_pool.partition.services.pipeline.call import Call, wall_time_ms
from hsm_pool.partition.services.pipeline.operations import CEREMONY_SERVICE
from hsm_pool.partition.store.peers import Stopped

_STATUS_SERVICES = ("/grpc.health.v1.Health/", "/mhsm.pool.v1.PoolService/")
"""They need no role, and must also respond while the roles cannot be read."""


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

    def check_provisional(self, call: Call) -> None:
        """Raise PermissionDenied for a call with a provisional token if the administrator is locked out."""
        rule = call.rule
        if rule.method.startswith(_STATUS_SERVICES):
            return
        serving = self._partition.holding_keys()
        if serving is None:
            # A stream that opened now would still be open when the roles can be read.
            if rule.actions and not rule.method.startswith(CEREMONY_SERVICE):
                raise self._partition.refusal()
        elif serving.replica.read(_decide, call.deadline, PRINCIPAL).value is RoleState.DENIED:
            raise PermissionDenied(
                f"the token is provisional, and {PRINCIPAL}, which requested it, may no longer assign roles"
            )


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
