"""Reads the Azure Policy findings of the Managed HSMs that Resource Manager created.

The subscription's assignments apply to these HSMs, but each is a separate pool with its own findings.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from hsm_pool.client import region_findings
from hsm_pool.client.azure.compat_summary import POLICY_GAP, no_response_from, policy_overflow
from hsm_pool.client.connection import Connection, NoClient, NoConnection, load_running
from hsm_pool.client.pool import Pool
from hsm_pool.common.azure.compat_rules import AZURE_POLICY
from hsm_pool.errors import MHSMError, NotActivated
from hsm_pool.partition.audit.record import timestamp
from hsm_pool.seed.policies import has_had_assignments
from hsm_pool.tools.access_report import sources
from mhsm.compat.v1 import compat_pb2

_TIMEOUT_SECONDS: Final = 5.0


def read(first_pool: Connection, since_ms: int) -> tuple[list[compat_pb2.Finding], list[str]]:
    """Return the findings since a Unix time, with the HSM's name in ``vault``, and a warning for each gap."""
    if not has_had_assignments(first_pool):
        return [], []
    findings, gaps, since = [], [], timestamp(since_ms)
    if sources.last_purge(first_pool) >= since:
        gaps.append(f"{POLICY_GAP}: a Managed HSM was purged")
    for directory in sources.other_hsms(first_pool):
        try:
            with Pool(load_running(directory), "administrator", timeout_seconds=_TIMEOUT_SECONDS) as pool:
                report = region_findings.read(pool, datetime.fromtimestamp(since_ms / 1000, UTC))
        except NotActivated:  # such a pool has no keys
            continue
        except (MHSMError, NoClient, NoConnection, OSError):
            if not sources.was_idle(directory, since):
                gaps.append(f"{POLICY_GAP}: the Managed HSM {directory.name} is deleted or unavailable")
            continue
        for finding in report.findings:
            if finding.rule == AZURE_POLICY.name:
                finding.vault = directory.name
                findings.append(finding)
        gaps += policy_overflow(report.findings, report.discarded)
        if report.missing_partitions:
            gaps.append(f"{POLICY_GAP}: {no_response_from(report.missing_partitions)} of {directory.name}")
    return findings, gaps
