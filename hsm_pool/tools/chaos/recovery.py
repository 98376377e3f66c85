"""Waits for a pool to recover after its last held fault, or finds what it needs."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

from hsm_pool.client import real_clock
from hsm_pool.client.connection import Connection, load_running
from hsm_pool.client.waiting import attempts
from hsm_pool.common.network import probes
from hsm_pool.common.settings import listened_on
from hsm_pool.status.findings import Code, Effect, as_text, steps_of
from hsm_pool.status.inspection import Report, inspect_as_observer
from hsm_pool.status.observations import Observations
from hsm_pool.status.partitions import process_state
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS, RecoveryTimeout

_POLL_SECONDS: Final = 0.25
_CONNECT_SECONDS: Final = 1.0
_STUCK_SECONDS: Final = 3.0
"""A restarted partition can be locked for a moment, until it gets the keys from its seal or a peer."""
_NEED_AN_OPERATOR: Final = frozenset(
    {
        Code.FAULT_HELD,
        Code.PROCESS_PAUSED,
        Code.NOT_ACTIVATED,
        Code.DRAINED,
        Code.LOCKED,
        Code.QUARANTINED,
        Code.DISK_LOST,
        Code.POOL_LOST,
    }
)


class NotRecovered(RecoveryTimeout):
    def __init__(self, report: Report) -> None:
        self.report = report
        self.problems = [finding.message for finding in report.findings] or ["a process has not restarted"]
        steps = as_text(steps_of(report.findings))
        super().__init__("\n".join(["the pool is not healthy:", *self.problems, steps]))


def await_recovery(pool: PoolUnderTest, seconds: float) -> None:
    """Raise NotRecovered after ``seconds``, or earlier if only an operator can repair the pool."""
    stuck_since = None
    for _ in attempts(seconds, _POLL_SECONDS):
        connection = load_running(pool.directory)
        report = inspect_as_observer(connection)
        if _is_healthy(report) and _processes_run(report.observed) and _serves_azure_clients(connection):
            return
        if not any(each.code in _NEED_AN_OPERATOR and each.steps for each in report.findings):
            stuck_since = None
        elif stuck_since is None:
            stuck_since = real_clock.monotonic()
        elif real_clock.monotonic() - stuck_since > _STUCK_SECONDS:
            break
    raise NotRecovered(report)


def _is_healthy(report: Report) -> bool:
    """Findings about the pool's content, such as a restore in progress, are not caused by a fault."""
    ranks = list(Code)
    about_nodes = ranks[: ranks.index(Code.NOT_SERVING) + 1]
    has_fault = any(each.code in about_nodes and each.effect is not Effect.NONE for each in report.findings)
    return len(report.observed.serving) == len(PARTITIONS) and not has_fault


def _processes_run(observed: Observations) -> bool:
    """The findings show a dead controller or etcd member only after a delay."""
    if observed.rows[0].is_here and not observed.controller_runs:
        return False
    members = [row.process_ids.get("store_member") for row in observed.rows if row.is_here]
    return observed.health.has_external_store or all(process_state(each) == "running" for each in members)


def _serves_azure_clients(connection: Connection) -> bool:
    """On one machine, the status probes neither the token issuer nor the shared REST port."""
    if connection.rest is None or connection.is_machine_directory:
        return True
    endpoints = [listened_on(urlsplit(url).netloc) for url in (connection.rest.url, *connection.issuer_urls)]
    return not probes.find_faults(endpoints, _CONNECT_SECONDS)
