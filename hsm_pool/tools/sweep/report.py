"""Writes the report of a sweep as HTML and JSON."""

from __future__ import annotations

from collections.abc import Iterable
from html import escape
from pathlib import Path
from typing import Final

from hsm_pool.tools.chaos import report_page
from hsm_pool.tools.chaos.report_page import card
from hsm_pool.tools.sweep.outcomes import Outcome
from hsm_pool.tools.sweep.plan import FAULTS
from hsm_pool.tools.sweep.result import FAILURES, Case, SweepResult

_TONES: Final[dict[str, str]] = {Outcome.COPED: "good", Outcome.FAILED: "bad", Outcome.HUNG: "bad"}


def write(result: SweepResult, directory: Path) -> list[str]:
    """Write the HTML and JSON reports, which must not exist yet, and return their file names."""
    return report_page.write(directory, page(result), result.as_document())


def page(result: SweepResult) -> str:
    warnings = [f"{case}: {case.judgment.warning}" for case in result.cases if case.judgment.warning]
    parts = [
        _list("Not proved", result.gaps()),
        _table(result),
        *(_failure(result, case) for case in result.with_outcome(*FAILURES, Outcome.NOT_REACHED)),
        _list("Warnings", warnings),
        _list("Skipped", map(str, result.skipped.values())),
    ]
    return report_page.render(f"Sweep: {result.counted}", result.verdict.value, parts, result.plan.command())


def _table(result: SweepResult) -> str:
    faults = result.plan.faults
    head = "".join(f"<th>{heading}</th>" for heading in ("Request", *faults))
    body = ""
    for label, *cells in result.table():
        badges = "".join(
            f'<td><span class="badge {_TONES.get(cell, "warn")}">{cell}</span></td>' for cell in cells
        )
        body += f'<tr><th scope="row">{escape(label)}</th>{badges}</tr>'
    table = f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"
    legend = " ".join(f"{name}: {FAULTS[name].description}." for name in faults)
    return card("Cases", f'<div class="scroll" tabindex="0">{table}</div>', legend)


def _failure(result: SweepResult, case: Case) -> str:
    content = f"<p>{escape(case.judgment.reason)}</p>"
    if case.output:
        content += f"<pre>{escape(case.output)}</pre>"
    content += f"<p>To repeat this case:</p><pre>{escape(result.replay(case))}</pre>"
    return card(escape(f"{case}: {case.cell}"), f'<div class="body">{content}</div>')


def _list(title: str, lines: Iterable[str]) -> str:
    paragraphs = "".join(f"<p>{escape(line)}</p>" for line in lines)
    if not paragraphs:
        return ""
    return card(title, f'<div class="body">{paragraphs}</div>')
