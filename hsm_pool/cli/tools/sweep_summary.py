"""Prints the result of ``mhsm chaos --sweep`` or ``--service``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from hsm_pool.cli.common.plain_table import align
from hsm_pool.tools.harness.excerpts import excerpt
from hsm_pool.tools.sweep.outcomes import Outcome
from hsm_pool.tools.sweep.table import FAILURES, Table

_OUTPUT_LINES: Final = 6
_SKIPPED_LINES: Final = 10


def summary_lines(result: Table[Any], files: Iterable[str] = ()) -> Iterator[str]:
    """The table and the verdict come last, so that they stay on the screen."""
    for case in result.with_outcome(*FAILURES, Outcome.NOT_REACHED):
        yield ""
        yield f"{case}: {case.judgment.reason}"
        if case.judgment.cause:
            yield f"cause: {case.judgment.cause}"
        lines = case.output.splitlines()
        yield from quoted(excerpt(lines, _OUTPUT_LINES) if len(result.cases) > 1 else lines)
        if case.judgment.difference:
            yield "compared with the output without faults:"
            yield from quoted(case.judgment.difference)
        yield f"to reproduce: {result.replay(case)}"
    if result.cases:
        yield ""
        for table in result.tables():
            yield from align(table)
            yield ""
    for remark, output in result.remarks():
        yield remark
        yield from quoted(output)
    skipped = list(result.skip_reasons())
    yield from (f"skipped: {each}" for each in skipped[:_SKIPPED_LINES])
    if len(skipped) > _SKIPPED_LINES:
        yield f"skipped: {len(skipped) - _SKIPPED_LINES} more requests, which the report lists"
    yield from (f"not tested: {text}" for text in result.not_tested())
    yield from (f"wrote {name}" for name in files)
    yield from result.gaps()
    yield f"{result.verdict.value}: {result.counted}"


def quoted(output: Iterable[str]) -> Iterator[str]:
    return (f"  | {line.expandtabs(4)}" for line in output)
