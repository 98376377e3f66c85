"""The supervisor's view of a node agent: its process, and the status that it reports."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final, NamedTuple

from hsm_pool.common import logs
from hsm_pool.node.process_control.processes import Child

_LINE_BYTES_MAX = 64 * 1024
_MEASURES_MAX = 32
_TEXT_LENGTH_MAX = 64

_log = logs.ProblemLogger()


class AgentReport(NamedTuple):
    """The status of a node's partition and etcd member, as the node agent reports it to the supervisor."""

    process_ids: dict[str, int | None]
    hardening: list[str]
    failures: dict[str, int]
    store_disk_lost: bool


_EMPTY_REPORT: Final = AgentReport({}, [], {}, store_disk_lost=False)


def parse_agent_report(line: bytes) -> AgentReport:
    """Raise ValueError if the line is not a valid "processes" event."""
    try:
        event = json.loads(line)
    except RecursionError:
        raise ValueError("the JSON in the node agent's status line is nested too deeply") from None
    if not isinstance(event, dict) or event.get("event") != "processes":
        raise ValueError("the node agent's status line must be a JSON object with 'event' set to 'processes'")
    ids, hardening = event.get("process_ids"), event.get("hardening")
    if not isinstance(ids, dict) or not isinstance(hardening, list) or len(hardening) > _MEASURES_MAX:
        raise ValueError(
            "in the node agent's status line, 'process_ids' must be an object, "
            f"and 'hardening' must be an array of at most {_MEASURES_MAX} entries"
        )
    report = event.get("failures")
    if not isinstance(report, dict):
        raise ValueError("'failures' in the node agent's status line must be a JSON object")
    found: dict[str, int | None] = {}
    failures: dict[str, int] = {}
    for name in ("partition", "store_member"):
        process_id = ids.get(name)
        if process_id is not None and (type(process_id) is not int or not 1 < process_id < 2**31):
            raise ValueError(f"process_ids.{name} must be a valid process id or null")
        count = report.get(name)
        if type(count) is not int or not 0 <= count < 2**31:
            raise ValueError(f"failures.{name} must be a non-negative 32-bit integer")
        found[name], failures[name] = process_id, count
    measures = [str(measure)[:_TEXT_LENGTH_MAX] for measure in hardening]
    return AgentReport(found, measures, failures, event.get("store_disk_lost") is True)


class AgentProcess:
    """A node agent and its latest report. ``directory`` is the node's."""

    def __init__(self, index: int, directory: Path, child: Child) -> None:
        self.index = index
        self.directory = directory
        self.child = child
        self.report = _EMPTY_REPORT
        self._partial_line = b""

    def receive(self, output: bytes) -> bool:
        """Process a part of the agent's output, and return whether it completed a line."""
        *lines, rest = (self._partial_line + output).split(b"\n")
        self._partial_line = rest[-_LINE_BYTES_MAX:]
        for line in lines:
            try:
                self.report = parse_agent_report(line)
            except ValueError as error:
                # The agent runs as another user; its output must not be able to crash the supervisor.
                _log.warning("invalid output from node agent", name=self.child.name, reason=str(error))
        return bool(lines)

    def note_exit(self) -> None:
        self._partial_line = b""
        self.report = self.report._replace(process_ids={})
