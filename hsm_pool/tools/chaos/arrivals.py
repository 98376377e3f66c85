"""Counts the requests of a user's program or test that reached the pool, according to its audit logs."""

from __future__ import annotations

import bisect
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.tools.access_report.logs import Logs
from hsm_pool.tools.chaos.client_requests import ADMINISTRATOR, is_request
from hsm_pool.tools.chaos.lost_writes import SCOPE_PREFIX
from hsm_pool.tools.chaos.result import Arrivals, FaultRecord
from hsm_pool.tools.chaos.under_test import PoolUnderTest

_AFFECT_LOGS: Final = frozenset({"clock-jump", "lost-disk", "flipped-octets", "damaged-log", "power-cut"})
"""Faults after which records may be missing or have wrong times."""
_UNLOCKING: Final = frozenset({"InitRecovery", "SubmitShare", "CancelCeremony"})
"""The administrator sends these after a fault that locks the pool."""


def count_arrivals(
    pool: PoolUnderTest,
    since: str,
    faults: Sequence[FaultRecord],
    epoch: float,
    *,
    beside_workloads: bool = False,
) -> Arrivals:
    """Count the requests in all regions from ``since``, which has the format of audit records.

    ``epoch`` is the Unix time from which the times of ``faults`` count. ``beside_workloads`` says that
    built-in workloads ran too.

    Raises:
        MHSMError: The administrator may not read the logs, or no partition responds.
    """
    observed = [fault for fault in faults if fault.had_victims]
    arrivals = Arrivals()
    for name in sorted(_AFFECT_LOGS.intersection(fault.name for fault in observed)):
        arrivals.gaps.append(f"{name} may have affected the audit logs")
    if beside_workloads:
        arrivals.gaps.append("beside other workloads, only requests that name an object are counted")
    for region in pool.regions():
        with region.client("administrator") as client:
            logs = Logs(client, arrivals.gaps.append)
            logs.select(since, "")
            for record in logs.read(lambda _: None):
                if not _is_from_user(record) or (beside_workloads and _may_be_from_workload(record)):
                    continue
                began = datetime.fromisoformat(record.time).timestamp() - epoch
                ended = began + record.duration_ms / 1000
                arrivals.total += 1
                # Faults do not overlap, so the last one that began is the only candidate.
                started = bisect.bisect(observed, ended, key=lambda fault: fault.began)
                if started and observed[started - 1].overlaps(began, ended):
                    arrivals.during_faults += 1
    return arrivals


def _is_from_user(record: AuditRecord) -> bool:
    """Return False for the requests of the pool's own processes, of the checkers and of the faults."""
    operation = record.operation
    if record.principal == ADMINISTRATOR:
        if operation in _UNLOCKING:
            return False
        if operation in {"CreateRoleAssignment", "DeleteRoleAssignment"}:
            # The record of a failed or repeated request may have no scope.
            return bool(record.role_scope) and not record.role_scope.startswith(SCOPE_PREFIX)
    return is_request(record)


def _may_be_from_workload(record: AuditRecord) -> bool:
    """The workloads use the same identities as a program, so only their objects' names identify them."""
    return not record.object_id or record.object_id.lower().startswith("chaos-")
