"""Decides whether a test run caught a mutant. As a pytest plugin, it records how that run's tests failed."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Generator, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

import pytest

FAILURES_VARIABLE = "MHSM_TEST_FAILURES"
"""Environment variable that names the file to which the plugin appends failures."""
_HARNESS = "tests/support/running_pool.py"
"""Its assertions only say that a command failed or a wait timed out, as they may on any slow machine."""


@dataclass(frozen=True, slots=True)
class Failure:
    """One exception that failed a test."""

    test: str
    phase: str
    """setup, call or teardown."""
    error: str
    """The exception's type and message."""
    by_assertion: bool
    """Whether test code raised it through ``assert``, ``pytest.raises`` or ``pytest.fail``."""


def is_expected(failure: Failure, fails_with: str = "") -> bool:
    """Return whether a failure shows that the test noticed the mutant.

    Args:
        failure: A failure of one of the tests that the mutant names.
        fails_with: A regular expression for the error, if it is not an assertion of the test.
    """
    if failure.phase != "call":
        return False
    return bool(re.search(fails_with, failure.error)) if fails_with else failure.by_assertion


def read_failures(file: Path) -> list[Failure]:
    """Return the failures that the plugin recorded."""
    lines = file.read_text().splitlines() if file.exists() else []
    return [Failure(**json.loads(line)) for line in lines]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and call.excinfo:
        with Path(os.environ[FAILURES_VARIABLE]).open("a") as file:
            for error in _leaves(call.excinfo.value):
                text = f"{type(error).__name__}: {error}"[:2000]
                failure = Failure(item.nodeid, call.when, text, _by_assertion(error, item.config.rootpath))
                file.write(json.dumps(asdict(failure)) + "\n")
    return report


def _leaves(error: BaseException) -> Iterator[BaseException]:
    """Unpack exception groups, in which Hypothesis reports several failures."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _leaves(inner)
    else:
        yield error


def _by_assertion(error: BaseException, root: Path) -> bool:
    if isinstance(error, pytest.fail.Exception):
        return "from pytest-timeout" not in str(error)
    if not isinstance(error, AssertionError):
        return False
    files = [Path(entry.path) for entry in pytest.ExceptionInfo.from_exception(error).traceback]
    raised_in = next(file for file in reversed(files) if "_pytest" not in file.parts)  # skip pytest.raises
    return raised_in.is_relative_to(root / "tests") and raised_in != root / _HARNESS
