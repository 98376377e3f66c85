"""Pytest plugin that reports every retry which the shipped clients would not have made.

Such retries keep tests stable on a busy machine, but they can hide a regression. The run therefore ends with
a list of them, by test and cause.

PYTEST_DONT_REWRITE: conftest.py imports this module before pytest loads it.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Generator
from typing import Any

import pytest

_PROPERTY = "extra retries"
_pending: deque[str] = deque()


def report_retry(cause: str) -> None:
    """Record one extra retry of the current test. Thread-safe."""
    _pending.append(cause)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if causes := Counter(_pending.popleft() for _ in range(len(_pending))):
        report.user_properties = [*report.user_properties, (_PROPERTY, dict(causes))]
    return report


def pytest_terminal_summary(terminalreporter: Any) -> None:
    lines = sorted(
        f"{report.nodeid}: {count} x {cause}"
        for reports in terminalreporter.stats.values()
        for report in reports
        for name, causes in getattr(report, "user_properties", ())
        if name == _PROPERTY
        for cause, count in causes.items()
    )
    terminalreporter.write_sep("-", "extra retries" if lines else "no extra retries")
    for line in lines:
        terminalreporter.write_line(line)
