"""Delays new role assignments on a testing pool, as Azure does for up to ten minutes.

Each setting of the delay has an id, and an assignment is pending only under the setting in which it was
created. Changing the delay, or a reset, therefore puts all pending assignments into effect in one write.
"""

from __future__ import annotations

from dataclasses import replace

from hsm_pool.partition.core.commands import SetRoleDelay
from hsm_pool.partition.core.model import POOL, RoleAssignment
from hsm_pool.partition.core.state import Changes, View, pool_record


def change(command: SetRoleDelay, view: View) -> Changes:
    """Return the changes that set the delay. Setting the same delay again changes nothing."""
    pool = pool_record(view)
    if command.delay_ms == pool.role_delay_ms:
        return {}
    delay_id = max(command.time_ms, pool.role_delay_id + 1) if command.delay_ms else 0
    return {POOL: replace(pool, role_delay_ms=command.delay_ms, role_delay_id=delay_id)}


def applied(view: View, new: RoleAssignment, time_ms: int) -> RoleAssignment:
    """Return an assignment that is created at the real time ``time_ms``, with the pool's delay."""
    pool = pool_record(view)
    if not pool.role_delay_ms:
        return new
    effective_ms = time_ms + pool.clock_offset_ms + pool.role_delay_ms
    return replace(new, effective_ms=effective_ms, delay_id=pool.role_delay_id)


def is_over(view: View, assignment: RoleAssignment, time_ms: int) -> bool:
    """Return whether an assignment is in effect at the real time ``time_ms``.

    A true result stays true until a record changes, so it can be cached.
    """
    if not assignment.delay_id:
        return True
    pool = pool_record(view)
    return (
        assignment.delay_id != pool.role_delay_id or time_ms + pool.clock_offset_ms >= assignment.effective_ms
    )
