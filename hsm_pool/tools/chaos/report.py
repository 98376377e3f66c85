"""Writes the report of a chaos run as HTML and JSON."""

from __future__ import annotations

import json
import math
from html import escape
from pathlib import Path
from typing import Any, Final

from hsm_pool.tools.chaos.observations import Kind, percentile
from hsm_pool.tools.chaos.result import FaultRecord, Result

PAGE: Final = "report.html"
DOCUMENT: Final = "report.json"

_WIDTH, _LEFT, _RIGHT = 1000, 70, 10
_LANE: Final = 150
_FAULT_LANE: Final = 40
_ROW: Final = 10
"""Height of one operation kind's row in the availability lane."""
_COLUMNS_MAX: Final = 900
"""Maximum columns in the chart. Longer runs combine several seconds per column."""
_LONGEST_MS: Final = 20_000
_COLOURS: Final[dict[Kind, str]] = {
    "cryptography": "#0b6bcb",
    "write": "#c2410c",
    "read": "#15803d",
    "rest": "#7e22ce",
    "program": "#475569",
}
_STYLE: Final = """
body { font: 15px/1.5 system-ui, sans-serif; margin: 2rem auto; max-width: 1040px; padding: 0 1rem }
table { border-collapse: collapse; margin: 1rem 0 }
th, td { padding: .25rem .8rem .25rem 0; text-align: left }
td.n, th.n { text-align: right }
tr { border-bottom: 1px solid #e2e8f0 }
svg text { font: 11px system-ui }
pre { white-space: pre-wrap }
.valid { color: #15803d } .invalid { color: #b91c1c } .unknown { color: #a16207 }
"""


def write(result: Result, directory: Path) -> list[str]:
    """Write the HTML and JSON reports, which must not exist yet, and return their file names."""
    document = {
        **result.as_document(),
        "struck": [_fault_document(fault) for fault in result.faults],
        "samples": _samples(result),
    }
    with (directory / DOCUMENT).open("x", encoding="utf-8") as file:
        file.write(json.dumps(document, indent=1) + "\n")
    with (directory / PAGE).open("x", encoding="utf-8") as file:
        file.write(page(result))
    return [PAGE, DOCUMENT]


def _fault_document(fault: FaultRecord) -> dict[str, Any]:
    return {
        "fault": fault.name,
        "victims": fault.victims,
        "began_seconds": round(fault.began, 2),
        "ended_seconds": round(fault.ended, 2),
        "whole_seconds": round(fault.recovered, 2),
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
    """Return the report as a self-contained HTML page."""
    document = result.as_document()
    title = f"Chaos: {result.counted}"
    parts = [
        f"<h1>{title}: <span class={document['verdict']}>{document['verdict']}</span></h1>",
        _reasons(result),
        (
            f"<p>Acknowledged writes lost: <b>{document['acknowledged_writes_lost']}</b>. "
            f"Stale operations: <b>{document['stale_operations']}</b>. "
            f"Wrong answers: <b>{document['wrong_answers']}</b>.</p>"
        ),
        _program_summary(document),
        _timeline(result),
        _latency_table(document),
        _fault_table(result),
        f"<p>To repeat this run:</p><pre>{escape(document['replay'])}</pre>",
    ]
    head = f'<meta charset="utf-8"><title>{title}</title><style>{_STYLE}</style>'
    return f'<!doctype html><html lang="en"><head>{head}</head><body>{"".join(parts)}</body></html>\n'


def _program_summary(document: dict[str, Any]) -> str:
    """Summarize the results of the user's program."""
    runs = document["workloads"].get("program", {}).get("runs", 0)
    done = runs - document["failed_programs"]
    return f"<p>Your program ended with exit code 0 in <b>{done} of {runs}</b> runs.</p>" if runs else ""


def _reasons(result: Result) -> str:
    return "".join(f"<pre class={result.verdict.value}>{escape(reason)}</pre>" for reason in result.reasons)


def _latency_table(document: dict[str, Any]) -> str:
    names, available = ("count", "median", "p99", "longest", "longest_gap"), document["availability"]
    head = "".join(f"<th class=n>{name.replace('_', ' ')}</th>" for name in (*names, "available"))
    rows = "".join(
        f"<tr><td>{kind}</td>{''.join(f'<td class=n>{row[name]:,}</td>' for name in names)}"
        f"<td class=n>{f'{available[kind]:.2%}' if kind in available else ''}</td></tr>"
        for kind, row in document["latency_ms"].items()
    )
    note = (
        "Latencies are in milliseconds. A gap is a period in which no operation of a kind succeeded. "
        "Availability is the share of seconds under load in which at least one did."
    )
    return f"<table><tr><th>operations</th>{head}</tr>{rows}</table><p>{note}</p>"


def _fault_table(result: Result) -> str:
    seen = result.observations
    rows = []
    for fault in result.faults:
        gaps = "".join(
            f"<td class=n>{seen.longest_gap_ms(kind, fault.began, fault.recovered):,}</td>"
            for kind in ("cryptography", "write")
        )
        rows.append(
            f"<tr><td class=n>{fault.began:.1f}</td><td>{escape(fault.name)}</td>"
            f"<td>{escape(fault.victims)}</td><td class=n>{fault.recovered - fault.began:.1f}</td>{gaps}</tr>"
        )
    head = "<th class=n>at, s</th><th>fault</th><th>victims</th><th class=n>recovered after, s</th>"
    gaps_head = "<th class=n>no cryptography, ms</th><th class=n>no write, ms</th>"
    return f"<table><tr>{head}{gaps_head}</tr>{''.join(rows)}</table>" if rows else ""


def _timeline(result: Result) -> str:
    """Draw a timeline of the faults together with latency, availability and serving partitions."""
    seconds = max(1.0, result.observations.now())
    scale = (_WIDTH - _LEFT - _RIGHT) / seconds

    def x(at: float) -> float:
        return round(_LEFT + at * scale, 1)

    available = _FAULT_LANE + _LANE + 20
    serving = available + _ROW * len(result.observations.seconds) + 20
    height = serving + _LANE
    drawn = [f'<svg viewBox="0 0 {_WIDTH} {height}" role="img" aria-label="timeline">']
    for fault in result.faults:
        label = escape(
            f"{fault.name}: {fault.victims}, recovered after {fault.recovered - fault.began:.1f} s"
        )
        width = max(1.0, x(fault.recovered or fault.ended) - x(fault.began))
        drawn.append(
            f'<rect x="{x(fault.began)}" y="0" width="{width:.1f}" height="{height - 20}" fill="#fecaca" '
            f'opacity=".5"><title>{label}</title></rect>'
        )
    drawn += _latency_lane(result, x, _FAULT_LANE)
    drawn += _availability_lane(result, x, available)
    drawn += _serving_lane(result, x, serving)
    for share in range(5):
        at = seconds * share / 4
        drawn.append(f'<text x="{x(at)}" y="{height - 4}" text-anchor="middle">{at:.0f} s</text>')
    return "".join([*drawn, "</svg>"])


def _latency_lane(result: Result, x: Any, top: int) -> list[str]:
    """Draw the p99 latency over time, on a logarithmic scale."""

    def y(milliseconds: float) -> float:
        share = math.log10(min(_LONGEST_MS, max(1.0, milliseconds))) / math.log10(_LONGEST_MS)
        return round(top + _LANE * (1 - share), 1)

    drawn = []
    for value, name in ((1, "1 ms"), (10, "10 ms"), (100, "100 ms"), (1000, "1 s"), (10_000, "10 s")):
        drawn.append(
            f'<line x1="{_LEFT}" x2="{_WIDTH - _RIGHT}" y1="{y(value)}" y2="{y(value)}" stroke="#e2e8f0"/>'
        )
        drawn.append(f'<text x="{_LEFT - 6}" y="{y(value) + 4}" text-anchor="end">{name}</text>')
    for number, (kind, seconds) in enumerate(result.observations.seconds.items()):
        step = max(1, math.ceil((max(seconds) + 1) / _COLUMNS_MAX))
        columns: dict[int, list[float]] = {}
        for second, seen in seconds.items():
            columns.setdefault(second // step, []).extend(seen.milliseconds)
        points = " ".join(
            f"{x((column + 0.5) * step)},{y(percentile(sorted(found), 0.99))}"
            for column, found in sorted(columns.items())
            if found
        )
        colour = _COLOURS[kind]
        drawn.append(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="1.5"/>')
        drawn.append(f'<text x="{_LEFT + 110 * number}" y="{top - 8}" fill="{colour}">{kind}, p99</text>')
    return drawn


def _availability_lane(result: Result, x: Any, top: int) -> list[str]:
    """Draw the seconds in which no operation of a kind succeeded, each kind in a row of its own."""
    drawn = [f'<text x="{_LEFT - 6}" y="{top + _ROW}" text-anchor="end">no success</text>']
    for number, kind in enumerate(result.observations.seconds):
        for second, succeeded in result.observations.availability(kind).items():
            if not succeeded:
                width = max(1.0, x(second + 1) - x(second))
                drawn.append(
                    f'<rect x="{x(second)}" y="{top + _ROW * number}" width="{width:.1f}" '
                    f'height="{_ROW - 2}" fill="{_COLOURS[kind]}"><title>no {kind}</title></rect>'
                )
    return drawn


def _serving_lane(result: Result, x: Any, top: int) -> list[str]:
    """Draw the number of serving partitions over time."""

    def y(serving: float) -> float:
        return round(top + (_LANE - 30) * (1 - serving / 3), 1)

    drawn = [
        f'<text x="{_LEFT - 6}" y="{y(count) + 4}" text-anchor="end">{count} serve</text>'
        for count in range(4)
    ]
    points, before = [], None
    for sample in result.samples:
        if sample.serving != before:
            points += [f"{x(sample.at)},{y(sample.serving if before is None else before)}"]
            points += [f"{x(sample.at)},{y(sample.serving)}"]
            before = sample.serving
    if result.samples and before is not None:
        points.append(f"{x(result.samples[-1].at)},{y(before)}")
    drawn.append(f'<polyline points="{" ".join(points)}" fill="none" stroke="#334155" stroke-width="1.5"/>')
    return drawn
