"""Implements the options ``--mhsm-access-report``, ``--mhsm-access-output`` and ``--mhsm-access-check``."""

from __future__ import annotations

import re
import time
from argparse import Namespace
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import pytest

from hsm_pool.client.connection import Connection
from hsm_pool.client.new_file import write_new_file
from hsm_pool.tools.access_report import formats, report, sources
from security_domain import saved_json
from security_domain.errors import UnreadableFile

_WORKER_REPORTS: Final = "mhsm_access_reports"
_RANDOM_VAULT: Final = re.compile(r"test-[0-9a-f]{16}")
_FIXTURE_VAULT: Final = "key-vault-fixture"
"""Replaces the random names of the ``key_vault`` fixture, so that reports can be compared."""


class AccessReporter:
    """A pytest plugin that merges the access reports of a session's pools.

    Raises:
        pytest.UsageError: The output file cannot be created, or the saved report is unreadable.
    """

    def __init__(self, flags: Namespace) -> None:
        self._show: bool = flags.mhsm_access_report
        self._output = None if flags.mhsm_access_output is None else Path(flags.mhsm_access_output).absolute()
        self._allowed: report.Allowance | None = None
        self._reports: list[report.Report] = []
        self._lines: list[str] = []
        if self._output and (self._output.exists() or not self._output.parent.is_dir()):
            raise pytest.UsageError(f"{self._output} must be a new file in an existing directory")
        if (saved := flags.mhsm_access_check) is not None:
            try:
                with Path(saved).open("rb") as stream:
                    self._allowed = report.allowance(saved_json.load(stream.read(report.FILE_BYTES_MAX)))
            except (OSError, UnreadableFile) as error:
                raise pytest.UsageError(f"--mhsm-access-check {saved}: {error}") from None

    @contextmanager
    def recording(self, connection: Connection) -> Iterator[None]:
        """Report the requests that a pool receives while the block runs."""
        selection = sources.starting_at(time.time_ns() // 1_000_000)
        yield
        created = sources.create_after_run(connection, selection)
        for principal in created["principals"]:
            for resource in principal["resources"]:
                if _RANDOM_VAULT.fullmatch(resource["name"]):
                    resource["name"] = _FIXTURE_VAULT
        self._reports.append(created)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        crashed = [report.empty("a pytest-xdist worker ended without a report")]
        self._reports += getattr(node, "workeroutput", {}).get(_WORKER_REPORTS, crashed)

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> Generator[None, None, None]:
        """Run after the pool has stopped, but before the summary is printed or a worker's output is sent."""
        yield
        if hasattr(session.config, "workeroutput"):
            session.config.workeroutput[_WORKER_REPORTS] = self._reports
            return
        merged = report.merge(self._reports)
        problems = [] if self._allowed is None else report.check(merged, self._allowed)
        self._lines = formats.render(merged, "text") if self._show else []
        if self._output:
            form = formats.format_of(self._output)
            self._lines += [line for line in formats.caveats(merged, form) if line not in self._lines]
            try:
                write_new_file(self._output, formats.to_bytes(formats.render(merged, form)))
            except OSError as error:
                problems.append(f"{self._output} could not be written: {error.strerror}")
        if self._allowed is not None and not report.allowance(merged) <= self._allowed:
            problems.append(
                report.update_hint(session.config.option.mhsm_access_check, "--mhsm-access-output")
            )
        if problems:
            self._lines += ["The access check failed:", *(f"  {problem}" for problem in problems)]
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._lines:
            terminalreporter.section("Key Vault access")
        for line in self._lines:
            terminalreporter.line(formats.printable(line))
