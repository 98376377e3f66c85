"""The format of the controller's log."""

from __future__ import annotations

import io
import json
from datetime import UTC, datetime

from fabric_controller.json_log import JsonLog


def test_each_event_is_one_json_line_with_its_level_and_time() -> None:
    stream = io.StringIO()
    log = JsonLog(stream)
    log.info("changed", partition=1, after="two\nlines")
    log.warning("halted")
    changed, halted = map(json.loads, stream.getvalue().splitlines())
    assert datetime.fromisoformat(changed.pop("timestamp")).tzinfo == UTC
    assert changed == {"event": "changed", "level": "info", "partition": 1, "after": "two\nlines"}
    assert (halted["event"], halted["level"]) == ("halted", "warning")
