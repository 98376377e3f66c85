"""Judges a run with a fault by its exit code, its responses and its writes. Does no I/O.

The rules use only what the audit log shows. Whatever depends on a program's intent is left to ``--check``.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from hsm_pool.tools.sweep import causes, responses, suspicions, writes
from hsm_pool.tools.sweep.cases import CleanRuns, Row
from hsm_pool.tools.sweep.outcomes import Judgment, Outcome, describe_exit, has_crashed
from hsm_pool.tools.sweep.requests import ANY_NAME, Delay, Request, Run

_NAMED_WRITES_MAX: Final = 5


def judge(
    clean: CleanRuns,
    row: Row,
    run: Run,
    *,
    is_lasting: bool = False,
    has_check: bool = False,
    first: Run | None = None,
) -> Judgment:
    """Judge the run of one case.

    If the fault ``is_lasting``, an error exit is a correct response. With ``has_check``, the user's check
    decides whether a success without a response is right. If the fault is a second one, ``first`` is the run
    that had only the first.
    """
    fixed_names = clean.fixed_names_in(run)
    faulted = run.faulted
    if faulted is None or (first and len(run.fault_ids) == 1) or _is_other_object(faulted, row, fixed_names):
        return Judgment(Outcome.NOT_REACHED, f"the fault did not reach this request; {describe_exit(run)}")
    request = faulted if faulted.name else row.request  # the record of a rejection may lack the target
    pattern = request.pattern(fixed_names)
    baselines = [first] if first else [clean.first, clean.second]
    was_abandoned = responses.was_abandoned(pattern, baselines, run, fixed_names)
    cause = causes.of_failure(row, run, was_abandoned=was_abandoned, is_lasting=is_lasting)
    if run.exit_code is None:
        return Judgment(Outcome.HUNG, describe_exit(run), cause=cause)
    # A deadline is the time at which the caller has chosen to give up.
    may_give_up = is_lasting or (was_abandoned and faulted.delay is Delay.RESPONSE)
    differences = writes.compare(clean.first, clean.second, run, fixed_names)
    problems = writes.violations(clean, row, run, differences, was_abandoned=was_abandoned)
    if first and not may_give_up:
        problem = "it abandoned a clean-up that it finishes after the first fault alone"
        problems[problem] = writes.abandoned_clean_up(clean, row, first, run)
        may_give_up = was_abandoned or first.exit_code != 0
    if was_abandoned and run.exit_code == 0 and not (has_check or responses.was_dispensable(request, run)):
        problems["a request never got its response"] = [pattern]
    difference = suspicions.output_difference(clean, run)
    if reason := _failure(run, problems, may_give_up=may_give_up):
        return Judgment(Outcome.FAILED, reason, "", difference, cause, reached_handler=was_abandoned)
    outlasted_fault = run.fault_ended and not was_abandoned
    warnings = list(suspicions.about_attempts(clean, run, fixed_names))
    if outlasted_fault:
        warnings.append("its retries outlasted the fault, so it may never give up")
    if twice := writes.duplicates(differences, run, fixed_names):
        detail = causes.of_duplicate(run) if twice == [pattern] else f": {_name(twice)}"
        warnings.append(f"a write happened twice{detail}")
    if difference:
        warnings.append("the program exited with 0, but lacks output that both clean runs printed")
    return Judgment(
        Outcome.COPED,
        warning="; ".join(warnings),
        difference=difference,
        reached_handler=was_abandoned,
        outlasted_fault=outlasted_fault,
    )


def _is_other_object(faulted: Request, row: Row, fixed_names: Container[str]) -> bool:
    """A rejected request may have no name in its record, because its body was not parsed."""
    name = faulted.pattern(fixed_names).name
    return name not in {"", ANY_NAME, row.request.name}


def _failure(run: Run, problems: dict[str, list[Request]], *, may_give_up: bool) -> str:
    for problem, patterns in problems.items():
        if patterns:
            conjunction = "and" if run.exit_code else "but"
            return f"{describe_exit(run)}, {conjunction} {problem}: {_name(patterns)}"
    if has_crashed(run) or (run.exit_code and not may_give_up):
        return describe_exit(run)
    return ""


def _name(patterns: list[Request]) -> str:
    text = ", ".join(map(str, patterns[:_NAMED_WRITES_MAX]))
    if len(patterns) > _NAMED_WRITES_MAX:
        text += f" and {len(patterns) - _NAMED_WRITES_MAX} more"
    return text
