"""Writes the report of a sweep, or of a service's test, as HTML, JSON and JUnit XML."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from html import escape
from pathlib import Path
from typing import Any, Final

from hsm_pool.tools.chaos import junit, report_page, timeline
from hsm_pool.tools.chaos.report_page import card
from hsm_pool.tools.sweep.outcomes import Outcome
from hsm_pool.tools.sweep.table import FAILURES, JudgedCase, Table

_TONES: Final[dict[str, str]] = {Outcome.COPED: "good", Outcome.FAILED: "bad", Outcome.HUNG: "bad"}


def write(result: Table[Any], directory: Path) -> list[str]:
    """Write the reports, which must not exist yet, and return their file names."""
    suite = junit.render("service" if result.plan.service else "sweep", _test_cases(result))
    return report_page.write(directory, page(result), result.as_document(), suite)


def _test_cases(result: Table[Any]) -> Iterator[junit.Entry]:
    for case in result.cases:
        judgment = case.judgment
        cause = judgment.cause and f"cause: {judgment.cause}"
        parts = (cause, *judgment.difference, case.output, f"to reproduce: {result.replay(case)}")
        details = "\n".join(filter(None, parts))
        if judgment.outcome in FAILURES:
            yield junit.Entry(str(case), "failure", judgment.reason, details)
        elif judgment.outcome is not Outcome.COPED:
            yield junit.Entry(str(case), "skipped", f"{judgment.outcome}: {judgment.reason}", details)
        else:
            yield junit.Entry(
                str(case), details=judgment.warning and f"warning: {judgment.warning}\n{details}"
            )
    gaps = list(result.gaps())
    details = "\n".join([*gaps, *(f"skipped: {reason}" for reason in result.skip_reasons())])
    seconds = result.as_document().get("program_seconds", 0.0)
    yield junit.Entry("the test is complete", "error" if gaps else None, "; ".join(gaps), details, seconds)


def page(result: Table[Any]) -> str:
    remarks = "".join(_paragraph(text, "\n".join(lines)) for text, lines in result.remarks())
    parts = [
        _list("Not proved", result.gaps()),
        _cases(result),
        timeline.section(result.timeline) if result.timeline else "",
        *(_failure(result, case) for case in result.with_outcome(*FAILURES, Outcome.NOT_REACHED)),
        _card("Warnings", remarks),
        _list("Skipped", result.skip_reasons()),
        _list("Not tested", result.not_tested()),
    ]
    title = "Service" if result.plan.service else "Sweep"
    return report_page.render(
        f"{title}: {result.counted}", result.verdict.value, parts, result.plan.command(), timeline.STYLE
    )


def _cases(result: Table[Any]) -> str:
    legend = " ".join(f"{name}: {description}." for name, description in result.legend().items())
    return card("Cases", "".join(map(_table, result.tables())), escape(legend))


def _table(table: list[list[str]]) -> str:
    headings, *rows = table
    head = "".join(f"<th>{heading}</th>" for heading in headings)
    body = "".join(
        f'<tr><th scope="row">{escape(label)}</th>{"".join(map(_cell, cells))}</tr>' for label, *cells in rows
    )
    content = f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"
    return f'<div class="scroll" tabindex="0">{content}</div>'


def _cell(text: str) -> str:
    if not text.startswith(tuple(Outcome)):
        return f"<td>{escape(text)}</td>"
    return f'<td><span class="badge {_TONES.get(text, "warn")}">{text}</span></td>'


def _failure(result: Table[Any], case: JudgedCase) -> str:
    content = _paragraph(case.judgment.reason, case.output)
    if case.judgment.difference:
        content += _paragraph("Compared with the output without faults:", "\n".join(case.judgment.difference))
    if case.judgment.cause:
        content += _paragraph(f"Cause: {case.judgment.cause}")
    content += _paragraph("To repeat this case:", result.replay(case))
    return _card(escape(f"{case}: {case.judgment.outcome}"), content)


def _paragraph(text: str, preformatted: str = "") -> str:
    if preformatted:
        return f"<p>{escape(text)}</p><pre>{escape(preformatted)}</pre>"
    return f"<p>{escape(text)}</p>"


def _list(title: str, lines: Iterable[str]) -> str:
    return _card(title, "".join(map(_paragraph, lines)))


def _card(title: str, content: str) -> str:
    if not content:
        return ""
    return card(title, f'<div class="body">{content}</div>')
