"""A partition's bounded, in-memory log of requests that violated an Azure compatibility rule."""

from __future__ import annotations

import threading
from collections import Counter, defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from hsm_pool import limits
from hsm_pool.common.audit import run_tags
from hsm_pool.common.azure import compat_rules

_RUNS_MAX = 32
"""For how many of the latest runs a finding has separate counts."""


@dataclass(frozen=True, slots=True, order=True)
class Finding:
    """Counts the requests that violated one Azure compatibility rule with the same vault and message.

    Times are Unix milliseconds in real time, not on the test clock.
    """

    rule: str
    vault: str
    message: str
    count: int
    first_ms: int
    last_ms: int


@dataclass(slots=True)
class _Occurrences:
    first_ms: int
    count: int = 0
    recent_ms: deque[int] = field(default_factory=lambda: deque(maxlen=limits.FINDING_TIMES_MAX))
    by_runs: dict[str, _Occurrences] = field(default_factory=dict)
    """The same requests by their run tags, from least to most recently seen."""

    def of_run(self, run_id: str) -> list[_Occurrences]:
        if not run_id:
            return [self]
        return [part for run_ids, part in self.by_runs.items() if run_tags.may_belong(run_ids, run_id)]


class FindingLog:
    """Counts violations of the compatibility rules. Thread-safe.

    The number of entries is limited per rule, so that frequent violations of one rule cannot evict those of
    another.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_rule: dict[str, dict[tuple[str, str], _Occurrences]] = defaultdict(dict)
        """Each rule's findings by vault and message, from least to most recently seen."""
        self._discarded: Counter[str] = Counter()

    def record(self, rule: str, vault: str, message: str, now_ms: int, run_ids: str = "") -> None:
        """Count one violation. If the rule then has too many entries, evict the least recently updated."""
        with self._lock:
            entries, key = self._by_rule[rule], (vault, message)
            entry = entries[key] = entries.pop(key) if key in entries else _Occurrences(now_ms)
            part = entry.by_runs[run_ids] = entry.by_runs.pop(run_ids, _Occurrences(now_ms))
            for occurrences in (entry, part):
                occurrences.count += 1
                occurrences.recent_ms.append(now_ms)
            if len(entry.by_runs) > _RUNS_MAX:
                del entry.by_runs[next(iter(entry.by_runs))]
            is_policy = rule == compat_rules.AZURE_POLICY.name
            if len(entries) > (limits.POLICY_FINDINGS_MAX if is_policy else limits.FINDINGS_PER_RULE_MAX):
                del entries[next(iter(entries))]
                self._discarded[rule] += 1

    def since(self, since_ms: int, run_id: str = "") -> list[Finding]:
        """Return the rule violations that were recorded at or after ``since_ms``.

        Each result counts the violations that have the same rule, vault and message. The count is exact if
        none of these violations is older than ``since_ms``. Otherwise it is at most FINDING_TIMES_MAX,
        because the log keeps the timestamps of only that many recent violations.

        With ``run_id``, the requests of other runs are omitted, and the results need :func:`merge`.
        """
        found = []
        with self._lock:
            for rule, entries in self._by_rule.items():
                parts = ((key, part) for key, entry in entries.items() for part in entry.of_run(run_id))
                for (vault, message), entry in parts:
                    times = [time_ms for time_ms in entry.recent_ms if time_ms >= since_ms]
                    if not times:
                        continue
                    whole = entry.first_ms >= since_ms
                    count, first_ms = (entry.count, entry.first_ms) if whole else (len(times), times[0])
                    found.append(Finding(rule, vault, message, count, first_ms, times[-1]))
        return found

    @property
    def discarded(self) -> int:
        with self._lock:
            return self._discarded.total()

    def clear(self, except_rule: str = "") -> None:
        with self._lock:
            for rule in self._by_rule.keys() - {except_rule}:
                del self._by_rule[rule], self._discarded[rule]


def merge(findings: Iterable[Finding]) -> list[Finding]:
    """Combine the rule violations of several partitions, and sort them by rule, vault and message."""
    combined: dict[tuple[str, str, str], Finding] = {}
    for finding in findings:
        key = finding.rule, finding.vault, finding.message
        other = combined.get(key)
        combined[key] = (
            finding
            if other is None
            else replace(
                other,
                count=other.count + finding.count,
                first_ms=min(other.first_ms, finding.first_ms),
                last_ms=max(other.last_ms, finding.last_ms),
            )
        )
    return sorted(combined.values())
