"""Draws the timeline of a chaos run or of a service's test as SVG."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from html import escape
from typing import Final

from hsm_pool.tools.chaos.observations import Observations, percentile
from hsm_pool.tools.chaos.report_page import card
from hsm_pool.tools.chaos.result import FaultRecord, IdleRecord, Sample
from hsm_pool.tools.chaos.workloads.program import FailedRun

STYLE: Final = """
svg { display: block; width: 100%; min-width: 46rem }
svg text { fill: var(--muted); font-size: 11px }
svg .label { fill: var(--text); font-weight: 600 }
svg .band { fill: var(--warn); opacity: 0.16 }
svg .idle { fill: var(--muted); opacity: 0.16 }
svg .outage { fill: var(--bad) }
svg .grid { stroke: var(--line) }
svg polyline { fill: none; stroke: var(--tone, var(--text)); stroke-width: 1.5; stroke-linejoin: round }
svg .legend { fill: var(--tone); font-weight: 600 }
.cryptography { --tone: var(--accent) } .write { --tone: var(--warn) } .read { --tone: var(--teal) }
.rest { --tone: var(--violet) } .program { --tone: var(--muted) }
"""
_WIDTH, _LEFT, _RIGHT = 1000, 120, 30
_LABEL_ROWS: Final = 3
_CHARACTER_WIDTH: Final = 7
"""An upper estimate of the width of one character in a label, in SVG units."""
_ROW: Final = 14
_LATENCY_LANE, _SERVING_LANE = 150, 60
_COLUMNS_MAX: Final = 900
"""Maximum columns in the chart. Longer runs combine several seconds per column."""
_LONGEST_MS: Final = 20_000
_TICKS_MAX: Final = 10

Scale = Callable[[float], float]
"""Maps the seconds of an observation to an x coordinate."""


@dataclass(frozen=True, slots=True)
class Timeline:
    """The fields are those of :class:`hsm_pool.tools.chaos.result.Result`."""

    observations: Observations
    faults: Sequence[FaultRecord]
    samples: Sequence[Sample]
    start_seconds: float = 0.0
    idle_periods: Sequence[IdleRecord] = ()
    failed_run: FailedRun | None = None
    failed_run_summary: str = ""


def section(run: Timeline) -> str:
    """Return the HTML for a report, whose page must include :data:`STYLE`."""
    return card(
        "Timeline",
        f'<div class="body scroll" tabindex="0">{_chart(run)}</div>',
        "Times are in seconds. A band lasts from a fault until the pool has recovered.",
    )


def _chart(run: Timeline) -> str:
    """Return an SVG chart of the faults, latency, availability and serving partitions over time."""
    seconds = max(1.0, run.observations.now())

    def x(at: float) -> float:
        return round(_LEFT + at * (_WIDTH - _LEFT - _RIGHT) / seconds, 1)

    latency = _ROW * (_LABEL_ROWS + 2)
    available = latency + _LATENCY_LANE + 2 * _ROW
    serving = available + _ROW * (len(run.observations.seconds) + 1)
    bottom = serving + _SERVING_LANE + 6
    drawn = [
        f'<svg viewBox="0 0 {_WIDTH} {bottom + 20}" role="img" aria-label="timeline">',
        *_idle_periods(run, x, bottom),
        *_faults(run, x, seconds, bottom),
        *_latency_lane(run, x, latency),
        *_availability_lane(run, x, available),
        *_failure_lane(run, x, serving - 2 * _ROW),
        *_serving_lane(run, x, serving),
        *_failed_run(run, x, bottom),
    ]
    start = run.start_seconds
    steps = (factor * 10**power for power in range(9) for factor in (1, 2, 5))
    step = next(step for step in steps if seconds / step <= _TICKS_MAX)
    drawn += (
        f'<text x="{x(at - start)}" y="{bottom + 15}" text-anchor="middle">{at} s</text>'
        for at in range(math.ceil(start / step) * step, int(start + seconds) + 1, step)
    )
    return "".join([*drawn, "</svg>"])


def _idle_periods(run: Timeline, x: Scale, bottom: int) -> list[str]:
    return [
        f'<rect class="idle" x="{x(period.began)}" y="{_ROW}" height="{bottom - _ROW}" '
        f'width="{x(period.ended) - x(period.began):.1f}"><title>{escape(period.summary)}</title></rect>'
        for period in run.idle_periods
    ]


def _faults(run: Timeline, x: Scale, seconds: float, bottom: int) -> list[str]:
    """Draw a band for each fault, with its number in the report's table, and its name if there is room."""
    drawn, free = [], [0.0] * _LABEL_ROWS
    for number, fault in enumerate(run.faults, start=1):
        if not fault.had_victims:
            continue
        left = x(fault.began)
        width = max(1.0, x(fault.recovered or seconds) - left)
        outcome = (
            f"recovered after {fault.recovered - fault.began:.1f} s" if fault.recovered else "not recovered"
        )
        title = escape(f"{fault.title}: {fault.victims}, {outcome}")
        drawn.append(
            f'<rect class="band" x="{left}" y="{_ROW}" width="{width:.1f}" height="{bottom - _ROW}">'
            f"<title>{title}</title></rect>"
        )
        row = next((row for row, end in enumerate(free) if end <= left), None)
        if row is None:
            continue
        following = run.faults[number - 1 + _LABEL_ROWS : number + _LABEL_ROWS]
        label = f"{number} {fault.name}"
        if following and left + _CHARACTER_WIDTH * len(label) > x(following[0].began):
            label = str(number)
        free[row] = left + _CHARACTER_WIDTH * len(label)
        place = f'x="{_WIDTH}" text-anchor="end"' if free[row] > _WIDTH else f'x="{left + 2:.1f}"'
        drawn.append(f'<text class="label" {place} y="{_ROW * (row + 2) - 2}">{escape(label)}</text>')
    return drawn


def _failed_run(run: Timeline, x: Scale, bottom: int) -> list[str]:
    """Draw a bar for the duration of the program's failed run, and a line across all lanes at its end."""
    failed = run.failed_run
    if not failed:
        return []
    left = x(failed.began)
    right = x(failed.ended)
    top = _ROW * (_LABEL_ROWS + 1) + 4
    return [
        f'<g class="bad"><title>{escape(run.failed_run_summary)}</title>',
        f'<rect class="outage" x="{left}" y="{top}" width="{right - left:.1f}" height="6"/>',
        f'<rect class="outage" x="{right}" y="{top}" width="2" height="{bottom - top}"/>',
        f'<text class="legend" x="{left - 4:.1f}" y="{top + 7}" text-anchor="end">',
        f"run {failed.number} failed</text></g>",
    ]


def _axis_label(y: float, text: str) -> list[str]:
    return [
        f'<line class="grid" x1="{_LEFT}" x2="{_WIDTH - _RIGHT}" y1="{y}" y2="{y}"/>',
        f'<text x="{_LEFT - 8}" y="{y + 4}" text-anchor="end">{text}</text>',
    ]


def _latency_lane(run: Timeline, x: Scale, top: int) -> list[str]:
    """Draw the p99 latency over time, on a logarithmic scale."""

    def y(milliseconds: float) -> float:
        share = math.log10(min(_LONGEST_MS, max(1.0, milliseconds))) / math.log10(_LONGEST_MS)
        return round(top + _LATENCY_LANE * (1 - share), 1)

    drawn = []
    for value, name in ((1, "1 ms"), (10, "10 ms"), (100, "100 ms"), (1000, "1 s"), (10_000, "10 s")):
        drawn += _axis_label(y(value), name)
    for number, (kind, seconds) in enumerate(run.observations.seconds.items()):
        step = max(1, math.ceil((max(seconds, default=0) + 1) / _COLUMNS_MAX))
        columns: dict[int, list[float]] = {}
        for second, seen in seconds.items():
            columns.setdefault(second // step, []).extend(seen.milliseconds)
        points = " ".join(
            f"{x((column + 0.5) * step)},{y(percentile(sorted(samples), 0.99))}"
            for column, samples in sorted(columns.items())
            if samples
        )
        drawn.append(f'<polyline class="{kind}" points="{points}"/>')
        drawn.append(f'<text class="legend {kind}" x="{_LEFT + 130 * number}" y="9">{kind}, p99</text>')
    return drawn


def _availability_lane(run: Timeline, x: Scale, top: int) -> list[str]:
    """Draw one row for each kind of operation, marking the seconds in which none succeeded."""
    drawn = []
    for number, kind in enumerate(kind for kind in run.observations.seconds if kind != "program"):
        y = top + _ROW * number
        drawn += _axis_label(y, f"no {kind}")
        for second, succeeded in run.observations.availability(kind).items():
            if not succeeded:
                width = max(1.0, x(second + 1) - x(second))
                drawn.append(
                    f'<rect class="outage" x="{x(second)}" y="{y - 5}" width="{width:.1f}" height="10">'
                    f"<title>no {kind}</title></rect>"
                )
    return drawn


def _failure_lane(run: Timeline, x: Scale, y: int) -> list[str]:
    """Mark the seconds in which a run of the user's program or probe failed."""
    if "program" not in run.observations.seconds:
        return []
    return _axis_label(y, "program failed") + [
        f'<rect class="outage" x="{x(second)}" y="{y - 5}" width="{max(1.0, x(1) - x(0)):.1f}" height="10"/>'
        for second, seen in run.observations.seconds["program"].items()
        if seen.failed
    ]


def _serving_lane(run: Timeline, x: Scale, top: int) -> list[str]:
    def y(serving: float) -> float:
        return round(top + _SERVING_LANE * (1 - serving / 3), 1)

    drawn = [part for count in range(4) for part in _axis_label(y(count), f"{count} serving")]
    points, before = [], None
    for sample in run.samples:
        if sample.serving != before:
            points += [f"{x(sample.at)},{y(sample.serving if before is None else before)}"]
            points += [f"{x(sample.at)},{y(sample.serving)}"]
            before = sample.serving
    if run.samples and before is not None:
        points.append(f"{x(run.samples[-1].at)},{y(before)}")
    drawn.append(f'<polyline points="{" ".join(points)}"/>')
    return drawn
