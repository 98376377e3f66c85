"""Decides whether a program got a response to the request that had the fault. Does no I/O."""

from __future__ import annotations

from collections.abc import Container, Sequence

from hsm_pool.common.audit.audited_operations import Effect
from hsm_pool.tools.sweep.requests import Request, Run


def was_abandoned(pattern: Request, baselines: Sequence[Run], run: Run, fixed_names: Container[str]) -> bool:
    """Return whether the program went on, or exited, without a real response to the request."""

    def responses(requests: Sequence[Request]) -> int:
        return sum(sent.has_response and sent.pattern(fixed_names) == pattern for sent in requests)

    faulted = run.attempts[0]
    if faulted.has_response:
        return False
    # A write that was applied needs no response if the program has used its object, or listed the objects.
    seen = {sent.target for sent in run.after_fault if sent.has_response}
    if run.exit_code == 0 and was_applied(run) and seen & {faulted.target, faulted.vault}:
        return False
    expected = {responses(each.requests) for each in baselines}
    if len(expected) > 1:  # the count varies without the fault too, as that of a poll does
        return not responses(run.after_fault)
    return responses(run.requests) < expected.pop()


def was_applied(run: Run) -> bool:
    """Return whether an attempt that got one of the faults was committed."""
    request = str(run.attempts[0])
    return any(sent.faulted and sent.committed and str(sent) == request for sent in run.requests)


def was_dispensable(request: Request, run: Run) -> bool:
    """Return whether the other requests show that the program could succeed without this one's response."""
    return _polls_acknowledged_write(request, run) or any(
        later.has_response and (str(later) == str(request) or (later.succeeded and request.covers(later)))
        for later in run.after_fault
    )


def _polls_acknowledged_write(request: Request, run: Run) -> bool:
    """Return whether the request only waits for the end of a deletion, recovery or purge.

    The pollers of Azure's SDKs take a 403 as that end, because their caller need not have the right to read.
    """
    if request.traits.effect is not Effect.NONE or not request.name:
        return False
    for earlier in reversed(run.before_fault):
        if earlier.target == request.target and earlier.operation != request.operation:
            return earlier.committed and (request.traits.on_deleted or earlier.traits.on_deleted)
    return False
