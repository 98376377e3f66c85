"""Pytest plugin that adds up the faults and operations of the chaos runs."""

from __future__ import annotations

from typing import Any

PROPERTY = "faults and operations"


def pytest_terminal_summary(terminalreporter: Any) -> None:
    runs = [
        counts
        for report in terminalreporter.stats.get("passed", ())
        for name, counts in report.user_properties
        if name == PROPERTY
    ]
    if runs:
        faults, operations = map(sum, zip(*runs, strict=True))
        terminalreporter.write_line(
            f"valid chaos runs: {len(runs)}, with {faults:,} faults and {operations:,} operations"
        )
