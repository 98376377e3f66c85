"""Pytest plugin that records the results of ``--full`` for each commit, for ``--resume`` and for a release.

A resumed run leaves out the tests that passed and those that failed, and it fails while any test's latest
result is a failure. A test that passes after it has failed is listed by every later run on that commit.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from tests.selection import DEFAULT_SEED, in_tier
from tests.support.run_record import RECORDS, Record, append

_LEFT_OUT = pytest.StashKey[int]()
_CHECK_SECONDS = 5
"""How often a run checks that the files are still those of the commit."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("mhsm").addoption(
        "--resume", action="store_true", help="with --full, run the tests that have no result on this commit"
    )


def pytest_configure(config: pytest.Config) -> None:
    if worker := getattr(config, "workerinput", None):
        run = worker.get("run") if worker["workerid"] == "gw0" else None
        config.pluginmanager.register(_Collection(worker.get("finished", []), run and Path(run)))
    elif config.getoption("--full") and (commit := _clean_commit(config.rootpath)):
        journal = _Journal(config, commit)
        config.pluginmanager.register(journal)
        run = None if config.getoption("--collect-only") else journal.run
        config.pluginmanager.register(_Collection(journal.finished, run))
    elif config.getoption("--resume"):
        raise pytest.UsageError("--resume requires --full and a Git checkout without changed or new files")


def _clean_commit(root: Path) -> str | None:
    """Return the checked-out commit, or None if there is none or the files differ from it."""

    def git(*arguments: str) -> str:
        command = ["git", "--no-optional-locks", *arguments]
        return subprocess.check_output(command, cwd=root, text=True, stderr=subprocess.DEVNULL)

    try:
        return None if git("status", "--porcelain") else git("rev-parse", "HEAD").strip()
    except (FileNotFoundError, subprocess.CalledProcessError):
        return None


def _collects_everything(config: pytest.Config) -> bool:
    paths = {(config.invocation_params.dir / argument).resolve() for argument in config.args}
    is_limited = any(config.getoption(name, None) for name in ("ignore", "ignore_glob", "lf"))
    return not is_limited and bool(paths & {config.rootpath.resolve(), config.rootpath.resolve() / "tests"})


class _Collection:
    """Leaves out the finished tests. With ``run``, it also records which tests a complete run has."""

    def __init__(self, finished: list[str], run: Path | None) -> None:
        self._finished = set(finished)
        self._run = run
        self._uncollected: list[str] = []

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:  # the module stands for its unknown tests, and never gets a result
            self._uncollected.append(report.nodeid)
        if report.skipped and self._run:
            append(self._run, test=report.nodeid, skipped=report.longrepr[2])

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(
        self, config: pytest.Config, items: list[pytest.Item]
    ) -> Generator[None]:
        unfiltered = list(items)
        yield
        if self._run and _collects_everything(config):
            tests = [item.nodeid for item in unfiltered if in_tier(item)]
            append(self._run, expected=[*self._uncollected, *tests])
        remaining = [item for item in items if item.nodeid not in self._finished]
        config.stash[_LEFT_OUT] = len(items) - len(remaining)
        if (output := getattr(config, "workeroutput", None)) is not None:
            output["left_out"] = config.stash[_LEFT_OUT]
        items[:] = remaining


class _Journal:
    """Appends each result to this run's file. A skipped or interrupted test has no result."""

    def __init__(self, config: pytest.Config, commit: str) -> None:
        self._config, self._commit = config, commit
        seed, etcd = config.getoption("--seed"), config.getoption("--etcd", None)
        options = [f"--seed={seed}"] * (seed != DEFAULT_SEED) + [f"--etcd={etcd}"] * (etcd is not None)
        digest = hashlib.sha256(repr([sys.version, seed, etcd]).encode()).hexdigest()[:8]
        self.run = config.rootpath / RECORDS / f"{commit}-{digest}" / f"{time.time_ns()}-{os.getpid()}.jsonl"
        self.finished = list(Record.read(self.run.parent).outcomes) if config.getoption("--resume") else []
        self._started = self._checked = time.monotonic()
        self._is_clean = True
        self._unrecorded = 0
        self._awaiting_teardown: set[str] = set()
        self._seconds: Counter[str] = Counter()
        if not config.getoption("--collect-only"):
            append(self.run, options=options)

    def _append(self, **entry: Any) -> None:
        append(self.run, elapsed=round(time.monotonic() - self._started, 1), **entry)

    def _is_unchanged(self) -> bool:
        if time.monotonic() - self._checked >= _CHECK_SECONDS:
            self._is_clean = _clean_commit(self._config.rootpath) == self._commit
            self._checked = time.monotonic()
        return self._is_clean

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        # A worker that replaces a crashed one must select the same tests, so workers do not read the record.
        node.workerinput.update(finished=self.finished, run=str(self.run))

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        if count := getattr(node, "workeroutput", {}).get("left_out"):
            self._config.stash[_LEFT_OUT] = count

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test = report.nodeid
        self._seconds[test] += report.duration
        if report.skipped:
            self._append(test=test, skipped="xfail" if hasattr(report, "wasxfail") else report.longrepr[2])
        elif report.passed and report.when == "call":
            self._awaiting_teardown.add(test)
        elif report.failed or test in self._awaiting_teardown:
            self._awaiting_teardown.discard(test)
            if self._is_unchanged():
                group, seconds = getattr(report, "group", test), round(self._seconds[test], 3)
                self._append(test=test, outcome=report.outcome, group=group, seconds=seconds)
            else:
                self._unrecorded += 1

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if not self._config.getoption("--collect-only"):
            self._append()
        if not self._config.getoption("--resume"):
            return
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._config.stash.get(_LEFT_OUT, 0):
            session.exitstatus = pytest.ExitCode.OK
        if Record.read(self.run.parent).failed and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._config.getoption("--collect-only"):
            return
        record = Record.read(self.run.parent)
        terminalreporter.write_sep("-", f"all runs on this commit: {record.summary()}")
        for line in record.failures():
            terminalreporter.write_line(line, red=True)
        if self._unrecorded:
            message = f"{self._unrecorded} results were not recorded, because the checkout had changed"
            terminalreporter.write_line(message, red=True)
