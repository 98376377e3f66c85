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


@pytest.fixture
def result(monkeypatch: pytest.MonkeyPatch) -> Result:
    """20 s under load and a final sample. From 8 to 12 s nothing was written, while signing continued."""
    now = 100.0
    monkeypatch.setattr(time, "monotonic", lambda: now)
    seen = Observations()
    for tenth in range(200):
        now = 100 + tenth / 10
        seen.succeeded("cryptography", now - 0.002)
        if not 80 <= tenth < 120:
            seen.succeeded("write", now - 0.02)
    seen.load_ended = 19.9
    now = 150.0
    seen.succeeded("write", now)
    fault = FaultRecord("kill-two-stores", "store member 0 <and> 1", 8.0, 8.0, 12.0)
    samples = [Sample(1.0, 3), Sample(9.0, 1), Sample(13.0, 3)]
    return Result(Plan(seed=1), Verdict.VALID, [], seen.count(), [fault], seen, samples, {})


def test_the_timeline_has_latency_availability_and_serving_partitions_under_the_faults(
    result: Result,
) -> None:
    text = page(result)
    drawn = ET.fromstring(text[text.index("<svg") : text.index("</svg>") + 6])  # noqa: S314 - our own
    titles = [title.text for title in drawn.iter("title")]
    assert titles == ["kill-two-stores: store member 0 <and> 1, recovered after 4.0 s", *["no write"] * 4]
    fault, *silent = drawn.findall("rect")
    assert fault.get("x") == silent[0].get("x")
    words = {word.text for word in drawn.findall("text")}
    assert {"cryptography, p99", "write, p99", "no success", "1 serve", "3 serve"} <= words
    assert len(drawn.findall("polyline")) == 3


def test_availability_is_the_share_of_loaded_seconds_with_a_success(result: Result) -> None:
    assert result.as_document()["availability"] == {"cryptography": 1.0, "write": 0.8}
