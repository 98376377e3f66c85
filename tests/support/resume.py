"""Pytest plugin that records the results of ``--full`` for each commit, so that ``--resume`` can continue.

A resumed run leaves out the tests that passed and those that failed, and it fails while any test's latest
result is a failure. A test that passes after it has failed is listed by every later run on that commit.
"""

from __future__ import annotations

import hashlib
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

_FINISHED = pytest.StashKey[list[str]]()
_LEFT_OUT = pytest.StashKey[int]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("mhsm").addoption(
        "--resume", action="store_true", help="with --full, run the tests that have no result on this commit"
    )


def pytest_configure(config: pytest.Config) -> None:
    if worker := getattr(config, "workerinput", None):
        config.stash[_FINISHED] = worker.get("finished", [])
        return
    config.stash[_FINISHED] = []
    if config.getoption("--full") and (commit := _clean_commit(config.rootpath)):
        inputs = [sys.version, *(config.getoption(name, None) for name in ("--seed", "--etcd"))]
        digest = hashlib.sha256(repr(inputs).encode()).hexdigest()[:8]
        journal = _Journal(config, config.rootpath / "build/test-results" / f"{commit}-{digest}.txt")
        config.pluginmanager.register(journal)
        if config.getoption("--resume"):
            config.stash[_FINISHED] = list(journal.outcomes())
    elif config.getoption("--resume"):
        raise pytest.UsageError("--resume requires --full and a Git checkout without changed or new files")


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    yield
    finished = set(config.stash[_FINISHED])
    remaining = [item for item in items if item.nodeid not in finished]
    config.stash[_LEFT_OUT] = len(items) - len(remaining)
    if (output := getattr(config, "workeroutput", None)) is not None:
        output["left_out"] = config.stash[_LEFT_OUT]
    items[:] = remaining


def _clean_commit(root: Path) -> str | None:
    """Return the checked-out commit, or None if there is none or the files differ from it."""

    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=root, text=True, stderr=subprocess.DEVNULL)

    try:
        return None if git("status", "--porcelain") else git("rev-parse", "HEAD").strip()
    except (FileNotFoundError, subprocess.CalledProcessError):
        return None


class _Journal:
    """Appends ``OUTCOME TEST`` to a file for each result. A skipped or interrupted test has no result."""

    def __init__(self, config: pytest.Config, path: Path) -> None:
        self._config = config
        self._path = path
        self._awaiting_teardown: set[str] = set()
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()

    def outcomes(self) -> dict[str, list[str]]:
        """Return the outcomes of each test, oldest first."""
        found: dict[str, list[str]] = {}
        for line in self._path.read_text().splitlines():
            outcome, _, test = line.partition(" ")
            found.setdefault(test, []).append(outcome)
        return found

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        # A worker that replaces a crashed one must select the same tests, so workers do not read the file.
        node.workerinput["finished"] = self._config.stash[_FINISHED]

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        if count := getattr(node, "workeroutput", {}).get("left_out"):
            self._config.stash[_LEFT_OUT] = count

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.passed and report.when == "call":
            self._awaiting_teardown.add(report.nodeid)
        elif report.failed or (report.passed and report.nodeid in self._awaiting_teardown):
            self._awaiting_teardown.discard(report.nodeid)
            with self._path.open("a") as file:
                file.write(f"{report.outcome} {report.nodeid}\n")

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if not self._config.getoption("--resume"):
            return
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._config.stash.get(_LEFT_OUT, 0):
            session.exitstatus = pytest.ExitCode.OK
        has_failure = any(outcomes[-1] == "failed" for outcomes in self.outcomes().values())
        if has_failure and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._config.getoption("--collect-only"):
            return
        tests = self.outcomes()
        passed = sum(outcomes[-1] == "passed" for outcomes in tests.values())
        terminalreporter.write_sep("-", f"all runs on this commit: {passed} of {len(tests)} tests passed")
        for test, outcomes in tests.items():
            if "failed" in outcomes:
                terminalreporter.write_line(f"{', then '.join(outcomes)}: {test}", red=True)
