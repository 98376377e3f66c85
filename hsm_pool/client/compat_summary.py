"""Formats compatibility findings (records of requests that Azure would have rejected) for a terminal."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol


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


def summary_lines(findings: Iterable[Finding], per_rule_max: int | None = 5) -> list[str]:
    """Return lines that summarize the requests that Azure would have rejected, grouped by rule.

    Each group says what Azure does and how to fix the requests. The list is empty if there are no findings.

    Args:
        findings: The records of those requests.
        per_rule_max: How many findings to show for each rule; None shows all.
    """
    by_rule: dict[str, list[Finding]] = {}
    for finding in findings:
        by_rule.setdefault(finding.rule, []).append(finding)
    if not by_rule:
        return []
    total = sum(map(len, by_rule.values()))
    lines = [f"{total} Azure compatibility finding{'s' * (total > 1)}:"]
    for rule, found in by_rule.items():
        shown = found[:per_rule_max]
        lines.append(f"{rule}: {found[0].azure}")
        lines += [f"  {entry.count}x {entry.vault or 'Managed HSM'}: {entry.message}" for entry in shown]
        if len(shown) < len(found):
            lines.append(f"  and {len(found) - len(shown)} more")
        lines.append(f"  Remedy: {found[0].remedy}")
    return lines
