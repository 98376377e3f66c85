"""Formats compatibility findings (records of requests that Azure would have rejected) for a terminal."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol

from hsm_pool import limits
from hsm_pool.common.azure.compat_rules import AZURE_POLICY, RESTORE_EXCEPTION, service_of

POLICY_GAP: Final = "Azure Policy findings may be missing"


class Finding(Protocol):
    """The fields of ``mhsm.compat.v1.Finding`` that a summary shows."""

    rule: str
    vault: str
    message: str
    azure: str
    remedy: str
    count: int


def no_response_from(partitions: Iterable[int]) -> str:
    return f"no response from partition {' or '.join(map(str, partitions))}"


def policy_overflow(findings: Iterable[Finding], discarded: int) -> list[str]:
    """Return a warning if a partition may have discarded policy findings from the period of ``findings``.

    ``discarded`` alone does not show that, because it also counts other rules and earlier periods.
    """
    count = sum(finding.rule == AZURE_POLICY.name for finding in findings)
    if discarded and count >= limits.POLICY_FINDINGS_MAX:
        return [f"{POLICY_GAP}: each partition retains only the latest {limits.POLICY_FINDINGS_MAX:,}"]
    return []


def _location(finding: Finding) -> str:
    return finding.vault or service_of(finding.rule)


def summary_lines(
    findings: Iterable[Finding],
    per_rule_max: int | None = 5,
    source: Callable[[Any], str] = _location,
    noun: str = "finding",
) -> list[str]:
    """Return lines that summarize the requests that Azure would have rejected, grouped by rule.

    Each group says what Azure does and how to fix the requests. The list is empty if there are no findings.

    Args:
        findings: The records of those requests.
        per_rule_max: How many findings to show for each rule; None shows all. Policy violations are always
            shown in full, because listing them is the purpose of an audit-only run. So are the exceptions of
            a restore, each of which has its own remedy.
        source: Returns the label that says where a finding occurred.
        noun: What the heading calls a record.
    """
    by_rule: dict[str, list[Finding]] = {}
    for finding in findings:
        by_rule.setdefault(finding.rule, []).append(finding)
    if not by_rule:
        return []
    total = sum(map(len, by_rule.values()))
    if total > 1:
        noun += "s"
    lines = [f"{total} Azure compatibility {noun}:"]
    for rule, group in by_rule.items():
        shown = group if rule in (AZURE_POLICY.name, RESTORE_EXCEPTION.name) else group[:per_rule_max]
        lines.append(f"{rule}: {group[0].azure}")
        lines += [f"  {entry.count}x {source(entry)}: {entry.message}" for entry in shown]
        if len(shown) < len(group):
            lines.append(f"  and {len(group) - len(shown)} more")
        lines.append(f"  Remedy: {group[0].remedy}")
    return lines
