"""Writes the report of a chaos run as HTML, JSON and JUnit XML."""

from __future__ import annotations

import math
from html import escape
from pathlib import Path
from typing import Any, Final

from hsm_pool.tools.chaos import junit, report_page, timeline
from hsm_pool.tools.chaos.checkers.linearizability import Verdict
from hsm_pool.tools.chaos.observations import GAP_KINDS
from hsm_pool.tools.chaos.report_page import TONES, card
from hsm_pool.tools.chaos.result import FaultRecord, IdleRecord, Result, count_text, others_not_checked

_FIGURES: Final = ("acknowledged_writes_lost", "stale_operations", "wrong_answers")
_STYLE: Final = """
pre.reason { color: var(--tone) }
"""


def write(result: Result, directory: Path) -> list[str]:
    """Write the reports, which must not exist yet, and return their file names."""
    document = {
        **result.as_document(),
        "start_seconds": round(result.start_seconds, 2),
        "struck": [_fault_document(fault) for fault in result.faults],
        "idle": [_idle_document(period) for period in result.idle_periods],
        "samples": _samples(result),
    }
    return report_page.write(directory, page(result), document, junit.render("random", [_test_case(result)]))


def _test_case(result: Result) -> junit.Entry:
    """The name has no seed, so that a CI server can follow the test from run to run."""
    name = ", ".join(result.plan.workloads)
    details = "\n".join(
        [result.counted, *result.reasons, f"to reproduce: {result.plan.command(result.pool)}"]
    )
    seconds = result.observations.now()
    if result.verdict is Verdict.VALID:
        return junit.Entry(name, details=details, seconds=seconds)
    message = "; ".join(reason.partition("\n")[0] for reason in result.reasons)
    return junit.Entry(
        name, "failure" if result.verdict is Verdict.INVALID else "error", message, details, seconds
    )


def _fault_document(fault: FaultRecord) -> dict[str, Any]:
    return {
        "fault": fault.name,
        "victims": fault.victims,
        "began_seconds": round(fault.began, 2),
        "ended_seconds": round(fault.ended, 2),
        "whole_seconds": round(fault.recovered, 2),
        **({"overlaps": fault.overlap._asdict()} if fault.overlap else {}),
    }


def _idle_document(period: IdleRecord) -> dict[str, Any]:
    return {
        "began_seconds": round(period.began, 2),
        "ended_seconds": round(period.ended, 2),
        "asleep": period.asleep,
        "fault": period.fault.name if period.fault else None,
        "fault_timing": period.timing,
    }


def _samples(result: Result) -> list[dict[str, float]]:
    return [
        {
            "seconds": sample.at,
            "serving": sample.serving,
            "memory_mib": sample.memory_mib,
            "open_files": sample.open_files,
        }
        for sample in result.samples
        if sample.memory_mib
    ]


def page(result: Result) -> str:
    """Return the report as a self-contained HTML page, with the look of the web console."""
    document = result.as_document()
    title, verdict = f"Chaos: {result.counted}", document["verdict"]
    reasons = "".join(f'<pre class="reason {TONES[verdict]}">{escape(text)}</pre>' for text in result.reasons)
    not_checked = escape(others_not_checked(document, _FIGURES))
    parts = [
        _figures(document),
        card("Findings", f'<div class="body">{reasons}</div>') if reasons else "",
        card("Not checked", f'<div class="body">{not_checked}</div>') if not_checked else "",
        timeline.section(_timeline(result)),
        _fault_table(result),
        _idle_table(result),
        _latency_table(document),
    ]
    return report_page.render(title, verdict, parts, document["replay"], _STYLE + timeline.STYLE)


def _timeline(result: Result) -> timeline.Timeline:
    return timeline.Timeline(
        result.observations,
        result.faults,
        result.samples,
        result.start_seconds,
        result.idle_periods,
        result.failed_run,
        result.failed_run_summary,
    )


def _figures(document: dict[str, Any]) -> str:
    """Return HTML cards with the number of violations of each kind, and of a program's runs and requests."""
    figures = [
        (name.replace("_", " ").capitalize(), count_text(document, name), _tone(document, name))
        for name in _FIGURES
    ]
    if runs := document["workloads"].get("program", {}).get("runs", 0):
        passed = f"{runs - document['failed_programs']} of {runs}"
        figures.append(("Program runs with exit code 0", passed, _tone(document, "failed_programs")))
    if requests := document["program_requests"]:
        share = f"{requests['during_faults']:,} of {requests['arrived']:,}"
        if requests["gaps"]:
            share = f"at least {share}"
        figures.append(("Requests during a fault", share, "good" if requests["during_faults"] else "warn"))
    cards = "".join(
        f'<div class="card {tone}"><dt>{name}</dt><dd>{text}</dd></div>' for name, text, tone in figures
    )
    return f'<dl class="figures">{cards}</dl>'


def _tone(document: dict[str, Any], name: str) -> str:
    if document[name]:
        return "bad"
    if name in document["not_checked"]:
        return "warn"
    return "good"


def _table(headings: list[str], rows: list[list[str]], text_columns: int) -> str:
    """Return an HTML table. The first ``text_columns`` columns hold text, and the others hold numbers."""

    def cells(tag: str, values: list[str]) -> str:
        return "".join(
            f"<{tag}{' class=end' if column >= text_columns else ''}>{escape(value)}</{tag}>"
            for column, value in enumerate(values)
        )

    head, body = cells("th", headings), "".join(f"<tr>{cells('td', row)}</tr>" for row in rows)
    table = f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"
    return f'<div class="scroll" tabindex="0">{table}</div>'


def _latency_table(document: dict[str, Any]) -> str:
    names, available = ("count", "median", "p99", "longest", "longest_gap"), document["availability"]
    rows = [
        [kind, *(f"{row[name]:,}" for name in names), f"{available[kind]:.2%}" if kind in available else ""]
        for kind, row in document["latency_ms"].items()
    ]
    note = (
        "Latencies are in milliseconds. A gap is a period in which no operation of a kind succeeded. "
        "Availability is the share of seconds under load in which at least one did."
    )
    headings = ["Kind", "Count", "Median", "p99", "Longest", "Longest gap", "Available"]
    return card("Operations", _table(headings, rows, 1), note)


def _idle_table(result: Result) -> str:
    rows = [
        [period.summary, *(f"{result.start_seconds + at:.1f}" for at in (period.began, period.ended))]
        for period in result.idle_periods
    ]
    note = (
        "Idle periods are gray in the timeline. The pool is not polled during them, so its recovery from "
        "their faults is seen only afterwards."
    )
    return card("Idle periods", _table(["Period", "Began", "Ended"], rows, 1), note) if rows else ""


def _fault_table(result: Result) -> str:
    seen, rows = result.observations, []
    for number, fault in enumerate(result.faults, start=1):
        until = fault.recovered or math.inf
        gaps = dict.fromkeys(GAP_KINDS, "not checked")
        for kind in filter(seen.has_succeeded, GAP_KINDS):
            gaps[kind] = f"{seen.longest_gap_ms(kind, fault.began, until) / 1000:.1f}"
        began, recovered = result.start_seconds + fault.began, result.start_seconds + fault.recovered
        recovery = (
            [f"{recovered:.1f}", f"{fault.recovered - fault.began:.1f}"] if fault.recovered else ["never", ""]
        )
        rows.append(
            [
                str(number),
                fault.title,
                fault.victims,
                f"{began:.1f}",
                *recovery,
                *gaps.values(),
            ]
        )
    headings = [
        "#",
        "Fault",
        "Victims",
        "Began",
        "Recovered",
        "Recovered after",
        "No cryptography",
        "No write",
    ]
    note = "Times are in seconds. The terminal reports a fault when the pool has recovered."
    return card("Faults", _table(headings, rows, 3), note) if rows else ""
