"""Finds the behaviour in a run that deserves a warning, but does not prove a bug. Does no I/O."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Container, Iterator, Sequence
from itertools import pairwise
from typing import Final

from hsm_pool import limits
from hsm_pool.tools.sweep.cases import CleanRuns
from hsm_pool.tools.sweep.requests import Delay, Request, Run

_ATTEMPTS_MIN: Final = 5
"""Fewer attempts may be immediate: Azure's SDKs and failover clients begin with such retries."""
_PAUSE_SECONDS_MIN: Final = 0.05
_CLIENT_WORK: Final = 2
"""The time that a client may need for an attempt, as a multiple of the pool's."""
_LONG_PAUSE_SECONDS: Final = 0.1
_BACKOFF_ATTEMPTS_MIN: Final = 10
_BACKOFF_SECONDS_MIN: Final = 0.5
"""A REST client reconnects after a 503, which can take as long as a short pause, but not this long."""
_LINES_MAX: Final = 5
_LINE_LENGTH_MAX: Final = 200
_TIMES: Final = re.compile(
    r"\d\d?:\d\d(?::\d\d(?:[.,]\d{1,9})?)?"  # a time of day
    r"|\b1\d{9}(?:\d{3})?\b"  # Unix seconds or milliseconds
    r"|\b\d{1,9}(?:\.\d{1,9})? ?(?:[mµn]?s|secs?|seconds?)\b"  # a duration
)
"""These can be equal in both clean runs by chance."""


def about_attempts(clean: CleanRuns, run: Run, fixed_names: Container[str]) -> Iterator[str]:
    """Yield warnings about the requests that got the fault, of which there must be one."""
    attempts = run.attempts
    pattern = attempts[0].pattern(fixed_names)
    # This many threads may have sent the request at once.
    callers = max(1, sum(sent.pattern(fixed_names) == pattern for sent in clean.first.requests))
    if len(attempts) >= _ATTEMPTS_MIN * callers and not _has_pauses(attempts, callers):
        yield "it retried without a pause"
    elif attempts[0].over_rest and _lacks_backoff(attempts, callers):
        yield "it retried with little or no pause"
    if has_no_useful_deadline(run):
        yield (
            f"the caller was still waiting after {limits.SWEEP_DEADLINE_SECONDS_MAX} s, "
            "so it has no useful deadline"
        )
    elif attempts[0].has_no_deadline and attempts[0].has_response:
        yield "the call has no deadline, so a stalled request would block it forever"


def has_no_useful_deadline(run: Run) -> bool:
    return any(attempt.delay is Delay.RESPONSE and attempt.has_response for attempt in run.attempts)


def _span(attempts: Sequence[Request]) -> float:
    return max(attempt.began + attempt.seconds for attempt in attempts) - attempts[0].began


def _lacks_backoff(attempts: Sequence[Request], callers: int) -> bool:
    per_caller = len(attempts) / callers
    return per_caller >= _BACKOFF_ATTEMPTS_MIN and _span(attempts) / (per_caller - 1) < _BACKOFF_SECONDS_MIN


def _has_pauses(attempts: Sequence[Request], callers: int) -> bool:
    # A client that tries each partition at once, and only then backs off, has a low mean but long pauses.
    gaps = (later.began - earlier.began - earlier.seconds for earlier, later in pairwise(attempts))
    pauses = [gap for gap in gaps if gap >= _LONG_PAUSE_SECONDS]
    if len(pauses) > 1 and sum(pauses) > _span(attempts) / 3:
        return True
    served_seconds = sum(attempt.seconds for attempt in attempts)
    mean_gap = (_span(attempts) * callers - served_seconds) / (len(attempts) - callers)
    # A gap includes the client's own work, which a busy machine slows down as it does the pool's.
    return mean_gap >= _PAUSE_SECONDS_MIN + _CLIENT_WORK * served_seconds / len(attempts)


def output_difference(clean: CleanRuns, run: Run) -> tuple[str, ...]:
    """Compare the lines of standard output in any order. The result is empty unless a line is missing."""
    if run.exit_code != 0:
        return ()
    first = _count_lines(clean.first)
    second = _count_lines(clean.second)
    actual = _count_lines(run)
    missing = (first & second) - actual
    if not missing:
        return ()
    added = actual - (first | second)
    return (*_marked("-", _select(clean.first, missing)), *_marked("+", _select(run, added)))


def _count_lines(run: Run) -> Counter[str]:
    """Count the lines that are not blank, by their text without times."""
    return Counter(_TIMES.sub("", line) for line in run.stdout.splitlines() if line.strip())


def _select(run: Run, wanted: Counter[str]) -> list[str]:
    originals = {_TIMES.sub("", line): line for line in run.stdout.splitlines()}
    return [originals[text] for text in wanted.elements()]


def _marked(mark: str, lines: Sequence[str]) -> Iterator[str]:
    for line in lines[:_LINES_MAX]:
        yield f"{mark} {line[:_LINE_LENGTH_MAX]}"
    if len(lines) > _LINES_MAX:
        yield f"{mark} ... and {len(lines) - _LINES_MAX:,} more lines"
