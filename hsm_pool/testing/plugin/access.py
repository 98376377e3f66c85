"""Implements the options ``--mhsm-access-report``, ``--mhsm-access-output`` and ``--mhsm-access-check``."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Generator
from pathlib import Path
from typing import Any, Final

import pytest

from . import SimulatorError
from .running import Run

_WORKER_REPORTS: Final = "mhsm_access_reports"
_FILE_BYTES_MAX: Final = 32 * 1024 * 1024


class AccessReporter:
    """A pytest plugin that merges the access reports of a session's pools.

    Raises:
        pytest.UsageError: The output file cannot be created, or the saved report is unreadable.
    """

    def __init__(self, run: Run) -> None:
        self._run = run
        self._output: Path | None = None
        self._saved = b""
        self._lines: list[str] = []
        if run.flags.mhsm_access_output is not None:
            self._output = Path(run.flags.mhsm_access_output).absolute()
            if self._output.exists() or not self._output.parent.is_dir():
                raise pytest.UsageError(f"{self._output} must be a new file in an existing directory")
        saved = run.flags.mhsm_access_check
        try:
            session = run.session
            if saved is not None:
                with Path(saved).open("rb") as stream:
                    self._saved = stream.read(_FILE_BYTES_MAX)
                session.validate_access_report(self._saved)
        except (OSError, ValueError) as error:
            raise pytest.UsageError(f"--mhsm-access-check {saved}: {error}") from None
        except RuntimeError as error:
            raise pytest.UsageError(str(error)) from None

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        self._run.access_reports += getattr(node, "workeroutput", {}).get(_WORKER_REPORTS, [None])

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> Generator[None, None, None]:
        """Run after the pool has stopped, but before the summary is printed or a worker's output is sent."""
        yield
        if hasattr(session.config, "workeroutput"):
            session.config.workeroutput[_WORKER_REPORTS] = self._run.access_reports
            return
        flags = self._run.flags
        problems: list[str] = []
        try:
            self._lines, problems, content = self._run.session.summarize_access(
                self._run.access_reports,
                flags.mhsm_access_report,
                self._output,
                self._saved,
                flags.mhsm_access_check,
            )
            if self._output:
                _write_new_file(self._output, content)
        except SimulatorError as error:
            problems.append(str(error))
        except OSError as error:
            problems.append(f"{self._output} could not be written: {error.strerror}")
        if problems:
            self._lines += ["The access check failed:", *(f"  {problem}" for problem in problems)]
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._lines:
            terminalreporter.section("Key Vault access")
        for line in self._lines:
            terminalreporter.line(line)


def _write_new_file(path: Path, content: bytes) -> None:
    """Create a complete file or none, and never replace one."""
    with tempfile.NamedTemporaryFile(dir=path.parent, suffix=".partial") as partial:
        partial.write(content)
        partial.flush()
        os.fsync(partial.fileno())
        os.link(partial.name, path)
