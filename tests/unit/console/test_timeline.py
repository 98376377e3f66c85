"""The timeline and the events show what happened between samples."""

from __future__ import annotations

from hsm_pool.console.monitor import Event, Node, Sample, Traffic, changes
from hsm_pool.console.timeline import Span, draw
from hsm_pool.status.rows import PartitionStatus


def sample(at: float, state: str = "serving", start: int | None = 1, rate: float | None = None) -> Sample:
    node = Node(PartitionStatus(0, incarnation=start), state, "running", is_here=True)
    return Sample(at, (node,), traffic=None if rate is None else Traffic(rate, None))


def test_a_restart_between_two_samples_is_visible():
    samples = [sample(118), sample(119, start=2), sample(120, start=2)]
    assert [span.state for span in draw(samples, []).lanes[0]] == ["serving", "restarted", "serving"]
    assert [event.text for event in changes(*samples[:2])] == ["Partition 0 restarted"]


def test_time_that_was_not_watched_stays_empty_and_old_time_is_dropped():
    samples = [sample(-5, rate=99), sample(50, rate=1), sample(51, rate=2), sample(120, "paused", None, 2)]
    drawn = draw(samples, [Event(-5, "old", True), Event(60, "action", True), Event(70, "change")])
    assert drawn.lanes == [[Span(49, 51, "serving"), Span(119, 120, "paused")]]
    assert (drawn.rate.peak, drawn.rate.line.count("M"), drawn.latency.line) == (2, 2, "")
    assert drawn.actions == [(60, "action")]
