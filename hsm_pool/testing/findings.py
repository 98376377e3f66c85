"""Collects each test's compatibility findings: the requests that Azure would have rejected.

They are kept as plain dictionaries, so that pytest-xdist workers can send them to the main process.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from hsm_pool.client import region_findings
from hsm_pool.client.azure.compat_summary import no_response_from, policy_overflow, summary_lines
from hsm_pool.common.azure.compat_rules import VAULT_SETTINGS
from hsm_pool.data_directory.cloud_settings import hosted_directory

if TYPE_CHECKING:
    from hsm_pool.client.connection import Connection
    from hsm_pool.client.pool import Pool

Finding = dict[str, Any]
_FIELDS: Final = ("rule", "message", "azure", "remedy", "count")
_ATTEMPTS_MAX: Final = 2
"""An incomplete report is requested again, because a busy partition may have missed the short timeout."""
_MISSING: Final = "missing_partitions"
_GAP: Final = "gap"


def take(administrator: Pool, test: str) -> list[Finding]:
    """Fetch and clear the pool's compatibility findings, and label each with the name ``test``.

    If a partition does not respond, the last entry records that for :func:`gaps`.
    """
    for _ in range(_ATTEMPTS_MAX):
        report = region_findings.read(administrator)
        if not report.missing_partitions:
            break
    found = [_labeled(entry, test) for entry in report.findings]
    found += [{_GAP: f"{gap} (after {test})"} for gap in policy_overflow(report.findings, report.discarded)]
    missing = set(report.missing_partitions)
    if found:
        missing.update(region_findings.clear(administrator))
    return [*found, {"test": test, _MISSING: sorted(missing)}] if missing else found


def of_other_hsms(connection: Connection, since_ms: int) -> list[Finding]:
    """Return the policy findings of the Managed HSMs that Resource Manager created, labeled by HSM."""
    if not hosted_directory(Path(connection.data_directory), "").exists():
        return []
    from hsm_pool.tools.policy import hosted_findings  # slow to import

    found, warnings = hosted_findings.read(connection, since_ms)
    return [_labeled(entry, entry.vault) for entry in found] + [{_GAP: warning} for warning in warnings]


def _labeled(entry: object, test: str) -> Finding:
    return {"test": test, **{name: getattr(entry, name) for name in _FIELDS}}


def gaps(findings: Iterable[Finding]) -> list[str]:
    """Return a line for each reason why the findings may be incomplete."""
    entries = list(findings)
    return sorted({f"mhsm: {entry[_GAP]}" for entry in entries if _GAP in entry}) + _partition_gaps(entries)


def _partition_gaps(findings: Iterable[Finding]) -> list[str]:
    """Return a line that says that the findings are unreliable, or no line if every partition responded."""
    incomplete = [finding for finding in findings if _MISSING in finding]
    if not incomplete:
        return []
    partitions = sorted({index for finding in incomplete for index in finding[_MISSING]})
    first, *others = sorted({finding["test"] for finding in incomplete})
    return [
        f"mhsm: compatibility findings may be missing or listed under a later test: "
        f"{no_response_from(partitions)} after {first}" + (f" and {len(others)} more" if others else "")
    ]


def _merge_vault_settings(findings: Iterable[Finding]) -> list[Finding]:
    """List each policy violation by a vault once, because every use of ``key_vault`` repeats it."""
    merged: dict[str | int, Finding] = {}
    for index, finding in enumerate(findings):
        key = finding["message"] if VAULT_SETTINGS in finding["message"] else index
        if earlier := merged.get(key):
            merged[key] = earlier | {"test": "several vaults", "count": earlier["count"] + finding["count"]}
        else:
            merged[key] = finding
    return list(merged.values())


def summary(findings: Iterable[Finding]) -> list[str]:
    """Return the lines of pytest's report on the requests that Azure would have rejected.

    The report identifies each request by the test that sent it. It omits vault names, because the fixtures
    generate them at random.
    """
    complete = (finding for finding in findings if "rule" in finding)
    ordered = sorted(_merge_vault_settings(complete), key=lambda finding: (finding["rule"], finding["test"]))
    return summary_lines((SimpleNamespace(**finding) for finding in ordered), source=attrgetter("test"))
