"""Describes what the requests of a run show about the program's reaction to a fault. Does no I/O."""

from __future__ import annotations

from hsm_pool.tools.sweep.cases import Row
from hsm_pool.tools.sweep.requests import Run
from hsm_pool.tools.sweep.responses import was_applied


def of_failure(row: Row, run: Run, *, was_abandoned: bool, is_lasting: bool) -> str:
    """Return the cause, or "" if the requests show none."""
    faulted = run.attempts[0]
    retries = [sent for sent in run.after_fault if str(sent) == str(faulted)]
    if run.exit_code is None and len(run.attempts) > 1:
        return f"the program kept retrying {row.pattern}"
    if run.exit_code is None and not run.after_fault:
        return f"the program neither retried {row.pattern} nor gave up"
    if was_abandoned and is_lasting:
        return f"the program did not stop when {row.pattern} had failed"
    if was_abandoned and not retries:
        return f"the program did not retry {row.pattern}"
    if was_abandoned:
        return f"the program did not retry {row.pattern}, or omitted a later request of that kind"
    if was_applied(run) and retries and not retries[-1].succeeded:
        remedy = "treat that as a success" if faulted.over_rest else "retry with the same request ID"
        return f"{row.pattern} had already been applied, so its retry got {retries[-1].status}; {remedy}"
    if run.exit_code and any(retry.has_response and retry.succeeded for retry in retries):
        return (
            f"the program failed after its retry had succeeded; it may have cached the error of {row.pattern}"
        )
    return ""


def of_duplicate(run: Run) -> str:
    """Return a clause that says why the faulted write was applied twice, or ""."""
    faulted = run.attempts[0]
    if sum(str(write) == str(faulted) for write in run.writes) == 1 and faulted.committed:
        return ", because its retry used another name"
    if not faulted.over_rest:
        return ", because its retry had a new request ID"
    return ""
