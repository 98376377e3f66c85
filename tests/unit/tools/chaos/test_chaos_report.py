"""The HTML report of a chaos run shows which operations were unavailable, and when."""

from __future__ import annotations

import time
import xml.etree.ElementTree as ET

import pytest

from hsm_pool.tools.chaos.checkers.linearizability import Verdict
from hsm_pool.tools.chaos.observations import Observations
from hsm_pool.tools.chaos.plan import Plan
from hsm_pool.tools.chaos.report import page
from hsm_pool.tools.chaos.result import FaultRecord, Result, Sample
from hsm_pool.tools.chaos.workloads.program import FailedRun


@pytest.fixture
def result(monkeypatch: pytest.MonkeyPatch) -> Result:
    """20 s under load and a final sample. From 8 to 12 s nothing was written, while signing continued."""
    now = 100.0
    monkeypatch.setattr(time, "monotonic", lambda: now)
    seen = Observations()
    for tenth in range(200):
        now = 100 + tenth / 10
        seen.record_success("cryptography", now - 0.002)
        if not 80 <= tenth < 120:
            seen.record_success("write", now - 0.02)
    seen.load_ended = 19.9
    now = 150.0
    seen.record_success("write", now)
    fault = FaultRecord("kill-two-stores", "store member 0 <and> 1", 8.0, 8.0, 12.0)
    samples = [Sample(1.0, 3), Sample(9.0, 1), Sample(13.0, 3)]
    return Result(Plan(seed=1), Verdict.VALID, [], seen.count(), [fault], seen, samples, {})


def svg_of(result: Result) -> ET.Element:
    text = page(result)
    return ET.fromstring(text[text.index("<svg") : text.index("</svg>") + 6])  # noqa: S314 - our own


def test_the_timeline_has_latency_availability_and_serving_partitions_under_the_faults(
    result: Result,
) -> None:
    drawn = svg_of(result)
    titles = [title.text for title in drawn.iter("title")]
    assert titles == ["kill-two-stores: store member 0 <and> 1, recovered after 4.0 s", *["no write"] * 4]
    fault, *silent = drawn.findall("rect")
    assert fault.get("x") == silent[0].get("x")
    assert {rect.get("class") for rect in silent} == {"outage"}
    words = {word.text for word in drawn.findall("text")}
    assert {"cryptography, p99", "write, p99", "no write", "1 serving", "3 serving"} <= words
    assert len(drawn.findall("polyline")) == 3


def test_times_are_those_of_the_terminal(result: Result) -> None:
    result.start_seconds = 7.0
    assert "<td class=end>15.0</td><td class=end>19.0</td><td class=end>4.0</td>" in page(result)
    drawn = svg_of(result)
    ticks = {text.text: float(text.get("x")) for text in drawn.findall("text[@text-anchor='middle']")}
    assert ticks["15 s"] == float(drawn.find("rect").get("x"))
    assert max(ticks.values()) < float(drawn.get("viewBox").split()[2]) - 20


def test_a_band_has_its_name_if_there_is_room_and_otherwise_its_number(result: Result) -> None:
    def labels() -> list[str]:
        return [text.text for text in svg_of(result).findall("text[@class='label']")]

    assert labels() == ["1 kill-two-stores"]
    result.faults = [FaultRecord("kill-two-stores", "", at, at, at + 0.5) for at in range(20)]
    assert [label.split()[0] for label in labels()] == [str(number) for number in range(1, 21)]
    assert labels()[0] == "1"


def test_availability_is_the_share_of_loaded_seconds_with_a_success(result: Result) -> None:
    assert result.as_document()["availability"] == {"cryptography": 1.0, "write": 0.8}


def test_an_outage_that_never_ends_is_a_gap_and_lowers_availability(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    monkeypatch.setattr(time, "monotonic", lambda: now)
    seen = Observations()
    seen.record_success("write", now)
    now = 3.0
    assert seen.longest_gap_ms("write") == 3000
    seen.load_ended = 4.5
    now = 9.0
    assert seen.longest_gap_ms("write") == 4500
    assert seen.availability("write") == {0: True, 1: False, 2: False, 3: False}


@pytest.mark.parametrize(
    ("began", "ended", "text", "numbers"),
    [
        (1, 2, "8.0 s and failed at 9.0 s, before any fault", []),
        (7, 8, "14.0 s and failed at 15.0 s, during fault 1 (kill-two-stores, store member 0 <and> 1)", [1]),
        (11, 16, "18.0 s and failed at 23.0 s, during fault 1 (", [1]),
        (13, 16, "20.0 s and failed at 23.0 s, after the pool had recovered from fault 1 (", []),
    ],
)
def test_a_failed_run_is_linked_to_its_time_and_fault(result, began, ended, text, numbers) -> None:
    result.start_seconds = 7.0
    result.faults.append(FaultRecord("cut-link", "", 14, 15, 17, had_victims=False))
    result.failed_run = FailedRun(5, began, ended, 3)
    assert result.failed_run_summary.startswith(f"run 5 of the program began at {text}")
    assert [fault["number"] for fault in result.as_document()["failed_run"]["faults"]] == numbers
    drawn = svg_of(result)
    assert drawn.find("g/title").text == result.failed_run_summary
    (band,) = drawn.findall("rect[@class='band']")
    assert (drawn.find("g/rect[2]").get("x") == band.get("x")) == (ended == 8)
