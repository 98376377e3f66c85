"""The outcome of one case of a sweep, or of one event in a service's test."""

from __future__ import annotations

import signal
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from hsm_pool.tools.sweep.requests import Run

_FATAL_SIGNALS: Final = {
    128 + signal.Signals[f"SIG{name}"]: f"SIG{name}"
    for name in ("ABRT", "BUS", "FPE", "ILL", "KILL", "SEGV", "SYS", "TRAP")
}
"""By the exit code with which a shell reports them. Programs use other codes above 127 for their errors."""
_ABORTS: Final = (-signal.SIGABRT, 128 + signal.SIGABRT)


class Outcome(StrEnum):
    COPED = "coped"
    FAILED = "failed"
    HUNG = "hung"
    ACCEPTED = "accepted"
    NOT_REACHED = "not reached"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Judgment:
    outcome: Outcome
    reason: str = ""
    warning: str = ""
    """It does not name the case's own request, so that cases with the same warning can be grouped."""
    difference: tuple[str, ...] = ()
    """Lines of output that the run lacks, marked with "-", and those that it has instead, marked with "+"."""
    cause: str = ""
    """What the requests of a failed run show about the program's reaction to the fault."""
    reached_handler: bool = False
    """Whether the program stopped retrying the request, so that its own error handling ran."""
    outlasted_fault: bool = False
    """Whether the program was still retrying when a lasting fault reached its limit."""


def has_crashed(run: Run) -> bool:
    """Return whether a signal ended the program. SIGABRT does not count.

    .NET and C++ end with SIGABRT after an uncaught exception, where Python and Java exit with 1.
    """
    code = run.exit_code or 0
    return code not in _ABORTS and (code < 0 or code in _FATAL_SIGNALS)


def describe_exit(run: Run, subject: str = "the program") -> str:
    if run.exit_code is None:
        return f"{subject} did not exit within {run.seconds:.0f} s"
    if run.exit_code < 0:
        return f"signal {-run.exit_code} ended {subject}"
    if run.exit_code in _FATAL_SIGNALS:
        return f"{subject} exited with {run.exit_code} ({_FATAL_SIGNALS[run.exit_code]})"
    return f"{subject} exited with {run.exit_code}"
