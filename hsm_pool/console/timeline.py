"""Computes the coordinates for the timeline chart on the overview page.

The x axis is in seconds, with the present at the right edge.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from hsm_pool.console.monitor import HISTORY_SECONDS, Event, Sample

_GAP_SECONDS: Final = 8.0
"""The time between two samples at which the chart shows a gap. Sampling stops while no page is open."""
_HEIGHT: Final = 100


@dataclass(slots=True)
class Span:
    start: float
    end: float
    state: str


@dataclass(frozen=True, slots=True)
class Series:
    """A line chart as SVG path data, scaled so that ``peak`` is near the top."""

    line: str
    area: str
    peak: float


@dataclass(frozen=True, slots=True)
class Timeline:
    lanes: list[list[Span]]
    rate: Series
    latency: Series
    actions: list[tuple[float, str]]
    seconds: int = HISTORY_SECONDS


def draw(samples: Sequence[Sample], events: Sequence[Event]) -> Timeline:
    """Convert the samples and the user's actions to chart coordinates. ``samples`` must not be empty."""
    origin = samples[-1].at - HISTORY_SECONDS
    steps: list[tuple[float, float, Sample]] = []
    for before, sample in zip([None, *samples], samples, strict=False):
        start = before.at if before and sample.at - before.at < _GAP_SECONDS else sample.at - 1
        if sample.at > origin:
            steps.append((round(max(0.0, start - origin), 2), round(sample.at - origin, 2), sample))
    return Timeline(
        [_lane(steps, index) for index in range(len(samples[-1].nodes))],
        _series(steps, lambda sample: sample.traffic.per_second if sample.traffic else None),
        _series(steps, lambda sample: sample.traffic.mean_ms if sample.traffic else None),
        [
            (round(min(event.at - origin, HISTORY_SECONDS), 2), event.text)
            for event in events
            if event.is_action and event.at > origin
        ],
    )


def _lane(steps: Sequence[tuple[float, float, Sample]], index: int) -> list[Span]:
    spans: list[Span] = []
    previous = None
    for start, end, sample in steps:
        state, incarnation = "unreachable", None
        if sample.nodes:
            state, incarnation = sample.nodes[index].state, sample.nodes[index].status.incarnation
        if previous and incarnation and incarnation != previous:
            state = "restarted"  # between two samples
        previous = incarnation
        if spans and (spans[-1].state, spans[-1].end) == (state, start):
            spans[-1].end = end
        else:
            spans.append(Span(start, end, state))
    return spans


def _series(
    steps: Sequence[tuple[float, float, Sample]], value_of: Callable[[Sample], float | None]
) -> Series:
    values = [(start, end, value) for start, end, sample in steps if (value := value_of(sample)) is not None]
    peak = max((value for _, _, value in values), default=0.0)
    runs: list[list[tuple[float, float]]] = []
    for start, end, value in values:
        y = round(_HEIGHT * (0.97 - 0.87 * value / (peak or 1)), 1)
        if not runs or runs[-1][-1][0] != start:
            runs.append([(start, y)])
        runs[-1].append((end, y))
    paths = ["M" + "L".join(f"{x},{y}" for x, y in run) for run in runs]
    areas = (f"{path}V{_HEIGHT}H{run[0][0]}Z" for path, run in zip(paths, runs, strict=True))
    return Series("".join(paths), "".join(areas), peak)
