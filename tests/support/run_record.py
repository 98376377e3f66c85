"""The record of all ``--full`` runs on one commit, and whether it proves a release.

A record is a directory with one file of JSON lines for each run, so the parts from several machines add up
when their files are copied together. ``scripts/release`` runs this module without any installed package.
"""

from __future__ import annotations

import json
import shlex
import sys
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

RECORDS = Path("build/test-results")
DURATIONS = Path("tests/support/durations/full.txt")
_LISTED_MAX = 10
_GROUP_SECONDS_MIN = 3


def append(run: Path, **entry: Any) -> None:
    """Add a line to a run's file. ``Record.read`` shows which fields it may have."""
    run.parent.mkdir(parents=True, exist_ok=True)
    with run.open("a") as file:
        file.write(json.dumps(entry) + "\n")


@dataclass
class Record:
    options: list[str] = field(default_factory=list)
    """The options with which a run continues this record."""
    expected: list[str] = field(default_factory=list)
    """The tests of ``--full``, according to the latest run that collected all of them."""
    outcomes: dict[str, list[str]] = field(default_factory=dict)
    """Whether each test has "passed" or "failed" in each run, oldest first."""
    skips: dict[str, str] = field(default_factory=dict)
    """The reason for each skip. A skipped test has no outcome."""
    durations: dict[str, tuple[str, float]] = field(default_factory=dict)
    """The group and the latest seconds of each test."""
    run_seconds: dict[str, float] = field(default_factory=dict)
    """The wall time of each run. That of a killed run ends with its last result."""

    @classmethod
    def read(cls, directory: Path) -> Record:
        record = cls()
        for run in sorted(directory.glob("*.jsonl")):
            for line in run.read_text().split("\n")[:-1]:  # a killed run may leave a part of a line
                entry = json.loads(line)
                record.options = entry.get("options", record.options)
                record.expected = entry.get("expected", record.expected)
                if "elapsed" in entry:
                    record.run_seconds[run.name] = entry["elapsed"]
                if "skipped" in entry:
                    record.skips[entry["test"]] = entry["skipped"]
                if "outcome" in entry:
                    record.outcomes.setdefault(entry["test"], []).append(entry["outcome"])
                    record.durations[entry["test"]] = entry["group"], entry["seconds"]
        return record

    @property
    def failed(self) -> list[str]:
        return [test for test, outcomes in self.outcomes.items() if outcomes[-1] == "failed"]

    @property
    def missing(self) -> list[str]:
        return [test for test in self.expected if test not in self.outcomes]

    @property
    def is_complete(self) -> bool:
        return bool(self.expected) and not self.missing and not self.failed

    def summary(self) -> str:
        failed, runs = len(self.failed), len(self.run_seconds)
        return (
            f"{len(self.outcomes) - failed} passed, {failed} failed, "
            f"{len(self.missing) if self.expected else 'an unknown number'} without a result; "
            f"{sum(self.run_seconds.values()) / 60:.1f} min in {runs} run{'s' * (runs != 1)}"
        )

    def failures(self) -> list[str]:
        """Return a line for each test that has failed in any run."""
        return [f"{', then '.join(each)}: {test}" for test, each in self.outcomes.items() if "failed" in each]

    def gaps(self) -> list[str]:
        """Return lines that name the tests without a result, and the commands that complete the record."""
        missing = sorted(self.missing, key=lambda test: test not in self.skips)
        lines = [
            f"skipped: {test}: {self.skips[test]}" if test in self.skips else f"not run: {test}"
            for test in missing[:_LISTED_MAX]
        ]
        if len(missing) > _LISTED_MAX:
            lines.append(f"and {len(missing) - _LISTED_MAX} more without a result")
        command = ["./scripts/test", "--full", *self.options]
        if self.failed:
            lines.append(f"next: {shlex.join([*command, *self.failed])}")
        if missing or not self.expected:
            lines.append(f"next: {shlex.join([*command, '--resume'])}")
        return lines

    def slowest_groups(self) -> str:
        """Return the content of a file in ``durations/``."""
        groups: Counter[str] = Counter()
        for group, seconds in self.durations.values():
            groups[group] += seconds
        return "".join(
            f"{seconds:6.0f} s  {group}\n"
            for group, seconds in groups.most_common()
            if seconds >= _GROUP_SECONDS_MIN
        )


def best_record(commit: str) -> Record:
    """A commit has a record for each seed, Python and etcd. Return the one that has come furthest."""
    records = map(Record.read, sorted(RECORDS.glob(f"{commit}-*")))
    return max(records, key=lambda record: (record.is_complete, len(record.outcomes)), default=Record())


def main(action: str, commit: str) -> int:
    record = best_record(commit)
    lines = [f"release: --full on {commit[:9]}: {record.summary()}", *record.failures()]
    if action == "durations" and record.expected and not record.missing:
        DURATIONS.write_text(record.slowest_groups())
        lines.append(f"release: wrote {DURATIONS}")
    elif not record.is_complete:
        lines += [f"release: every test of --full must pass on this commit; see {RECORDS}", *record.gaps()]
        print(*lines, sep="\n", file=sys.stderr)
        return 1
    print(*lines, sep="\n", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
