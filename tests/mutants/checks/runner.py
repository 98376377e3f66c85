"""Collects tests once, and runs them in forked processes with one check disabled."""

from __future__ import annotations

import builtins
import gc
import os
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

import pytest

from tests.mutants.checks.rules import SWITCH, Check, Module
from tests.mutants.forked import Limits, in_child, replace_modules

_LIMITS = Limits(cpu_seconds=600, wall_seconds=900, memory_bytes=8 << 30)
_TEST_SECONDS = 90
_OTHER_PROCESSES = frozenset({"pool", "chaos", "mutant", "soak"})
"""These markers' tests run the product in other processes, which have no switches."""


@dataclass
class Result:
    test: str
    reached: set[Check] = field(default_factory=set)
    """The checks whose condition was met."""
    passed: bool = True
    failed: bool = False
    """Whether the test function itself failed. A timeout, a skip or a failed fixture is neither."""
    seconds: float = 0.0


class Runner:
    """A pytest plugin that calls ``work`` instead of running the tests."""

    def __init__(self, work: Callable[[Runner], None]) -> None:
        self._work = work
        self._disabled: Check | None = None
        self._result = Result("")
        self._controls: dict[str, bool] = {}
        self.items: dict[str, pytest.Item] = {}

    def start(self, modules: Iterable[Module], paths: Iterable[str]) -> None:
        code = {module.name: module.compile() for module in modules}
        assert not code.keys() & sys.modules.keys(), "a module was imported without its switches"
        replace_modules(code)
        setattr(builtins, SWITCH, self._is_enabled)
        options = ["-qq", "--capture=no", "--tb=line", "-p", "no:cacheprovider", f"--timeout={_TEST_SECONDS}"]
        status = pytest.main([*options, *paths], plugins=[self])
        if status not in {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}:
            sys.exit(status)

    def run(self, tests: Sequence[str], disabled: Check | None = None) -> list[Result]:
        """Run tests in one new process. With a disabled check, stop at the first that does not pass."""
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
            return in_child(partial(self._run_here, tests, disabled, directory), _LIMITS)

    def kills(self, test: str, check: Check) -> bool:
        """Return whether a test reaches the check and fails without it, but passes on unchanged code."""
        if test not in self.items:
            return False
        if not any(each.failed and check in each.reached for each in self.run([test], check)):
            return False
        if test not in self._controls:
            self._controls[test] = any(each.passed for each in self.run([test]))
        return self._controls[test]

    def _run_here(self, tests: Sequence[str], disabled: Check | None, directory: str) -> Iterator[Result]:
        os.dup2(
            sys.stdout.fileno(), sys.__stdout__.fileno()
        )  # the first one is discarded, with standard error
        os.dup2(os.open(os.devnull, os.O_RDONLY), sys.stdin.fileno())
        tempfile.tempdir = directory
        self._disabled = disabled
        items = [self.items[test] for test in tests]
        for item, following in zip(items, [*items[1:], None], strict=True):
            self._result = Result(item.nodeid)
            began = time.monotonic()
            item.ihook.pytest_runtest_protocol(item=item, nextitem=following)
            self._result.seconds = time.monotonic() - began
            yield self._result
            if disabled and not self._result.passed:
                return

    def _is_enabled(self, file: str, name: str) -> bool:
        check = Check(file, name)
        self._result.reached.add(check)
        return check != self._disabled

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        if session.testsfailed:  # pytest reports the collection errors
            return None
        for item in session.items:
            if not _OTHER_PROCESSES & {marker.name for marker in item.iter_markers()}:
                self.items[item.nodeid] = item
        if any("ten_officers" in item.fixturenames for item in self.items.values()):
            from tests.unit.security_domain.helpers import generate_ten_officers

            generate_ten_officers()  # once, instead of in every child
        gc.freeze()  # otherwise each child's first collection copies the whole heap
        self._work(self)
        return True

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        item.repr_failure = lambda *_: ""  # formatting a traceback takes longer than most tests
        report = yield
        if not report.passed:
            self._result.passed = False
        if report.failed and call.when == "call" and call.excinfo:
            self._result.failed = "from pytest-timeout" not in str(call.excinfo.value)
        return report
