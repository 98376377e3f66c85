"""How the supervisor parses the output of a node agent, which is another user's process (G5)."""

from __future__ import annotations

import json
import os
import selectors
import signal
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool.node.supervision.processes import Child
from hsm_pool.node.supervision.start_order import StartOrder
from hsm_pool.node.supervisor import Supervisor, parse_agent_report


def line(**changes: Any) -> bytes:
    event = {
        "event": "processes",
        "index": 1,
        "hardening": ["no_core_files"],
        "process_ids": {"partition": 4711, "store_member": None},
        "failures": {"partition": 0, "store_member": 3},
    }
    return json.dumps({**event, **changes}).encode()


def test_a_valid_agent_report_is_parsed() -> None:
    process_ids, hardening, failures, lost = parse_agent_report(line())
    assert not lost
    assert parse_agent_report(line(store_disk_lost=True)).store_disk_lost
    assert not parse_agent_report(line(store_disk_lost="yes")).store_disk_lost
    assert process_ids == {"partition": 4711, "store_member": None}
    assert hardening == ["no_core_files"]
    assert failures == {"partition": 0, "store_member": 3}


@pytest.mark.parametrize(
    "report",
    [
        *(b"", b"hello", b"[]", b"1", b"null", b"{}", b"\xff", b"[" * 100_000),
        *(line(event="x"), line(process_ids=[]), line(hardening=None), line(hardening=["x"] * 33)),
        *(line(process_ids={"partition": number}) for number in (0, 1, -1, True, "4711", 2**31, 1.5)),
        *(line(failures={"partition": 0, "store_member": n}) for n in (-1, True, "1", None, 2**31, 1.5)),
        line(failures=[]),
    ],
    ids=lambda report: report[:40].decode(errors="replace"),
)
def test_an_invalid_agent_report_raises_value_error(report: bytes) -> None:
    with pytest.raises(ValueError):
        parse_agent_report(report)


@given(report=st.binary(max_size=200))
def test_arbitrary_bytes_raise_value_error(report: bytes) -> None:
    with pytest.raises(ValueError):
        parse_agent_report(report)


def test_partial_output_of_a_child_that_exits_between_polls_is_discarded(tmp_path: Path) -> None:
    """Otherwise the next child's output would be appended to it, and a stale PID would remain."""
    looks = iter([None, 0, 0, 0])
    rounds = iter([False, False, True])
    reader, writer = os.pipe()
    os.write(writer, b"x")

    class Signals:
        drain = staticmethod(lambda: None)

        def __init__(self) -> None:
            self.reader = reader

        @property
        def stopping(self) -> bool:
            return next(rounds)

    child = Child("node-agent-0", ["true"], None, (60.0, 60.0), start_at=None)
    with (tmp_path / "said").open("wb+") as output:
        child.process = SimpleNamespace(pid=4711, stdout=output, poll=lambda: next(looks))  # type: ignore[assignment]
        supervisor = Supervisor.__new__(Supervisor)
        supervisor.__dict__ |= {
            "_directory": tmp_path,
            "_directory_status": tmp_path.stat(),
            "_agents": [child],
            "_reports": [parse_agent_report(line())],
            "_cloud_process": [],
            "_cloud": None,
            "_region_stopped": False,
            "_is_extension": True,
            "_key_fetcher": [],
            "_controller": None,
            "_buffers": {output.fileno(): line()[:20]},
            "_shared_port": None,
            "_start_order": StartOrder(),
            "_signals": Signals(),
            "_selector": selectors.DefaultSelector(),
            "_write_connection": lambda: True,
        }
        supervisor.run()
    os.close(writer)
    assert child.process is None
    assert (supervisor._reports[0].process_ids, supervisor._buffers) == ({}, {})


def test_the_process_id_of_a_controller_that_has_exited_is_cleared() -> None:
    supervisor = Supervisor.__new__(Supervisor)
    supervisor._controller = Child("fabric-controller", ["true"], None, (60.0, 60.0))
    supervisor._controller_process_id = 4711
    supervisor._forget(supervisor._controller)
    assert supervisor._controller_process_id is None


def test_a_delayed_controller_is_due_after_the_signal_and_only_once() -> None:
    supervisor = Supervisor.__new__(Supervisor)
    controller = supervisor._controller = Child("fabric-controller", ["true"], None, (60.0, 60.0))
    before = signal.getsignal(signal.SIGUSR1)
    try:
        supervisor.delay_controller()
        assert not controller.due()
        signal.raise_signal(signal.SIGUSR1)
        assert controller.due()
        controller.start()
        signal.raise_signal(signal.SIGUSR1)
        assert not controller.due()
    finally:
        signal.signal(signal.SIGUSR1, before)
        controller.kill()


def run_once(directory: Path, change: Callable[[], object]) -> int:
    """Run one round of a supervisor that has no children, after a change to its files."""
    stopping = iter([False, True])
    reader, writer = os.pipe()
    os.write(writer, b"x")
    signals = type("Signals", (), {"stopping": property(lambda _: next(stopping)), "drain": lambda _: None})()
    signals.reader = reader
    supervisor = Supervisor.__new__(Supervisor)
    supervisor.__dict__ |= {
        "_directory": directory,
        "_directory_status": directory.stat(),
        "_children": list,
        "_cloud": None,
        "_region_stopped": False,
        "_is_extension": True,
        "_shared_port": None,
        "_start_order": StartOrder(),
        "_signals": signals,
        "_selector": selectors.DefaultSelector(),
        "_write_connection": lambda: True,
    }
    change()
    try:
        return supervisor.run()
    finally:
        os.close(reader)
        os.close(writer)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_the_supervisor_stops_with_one_line_if_its_directory_is_moved(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], is_replaced: bool
) -> None:
    def move() -> None:
        pool.rename(tmp_path / "moved")
        if is_replaced:
            pool.mkdir()
            (pool / "connection.json").touch()

    pool = tmp_path / "pool"
    pool.mkdir()
    assert run_once(pool, move) == 1
    assert "moved or removed" in json.loads(capsys.readouterr().err)["event"]
    assert (pool / "connection.json").exists() is is_replaced  # it belongs to another pool


def test_the_supervisor_rotates_its_own_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hsm_pool.node.supervision.processes._LOG_BYTES_MAX", 4)
    assert run_once(tmp_path, lambda: (tmp_path / "supervisor.log").write_text("full")) == 0
    logs = {file.name: file.read_text() for file in tmp_path.iterdir()}
    assert logs == {"supervisor.log": "", "supervisor.1.log": "full"}
