"""How the supervisor parses the output of a node agent, which is another user's process (G5)."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool.node.process_control.processes import Child
from hsm_pool.node.supervisor import connection_file
from hsm_pool.node.supervisor.__main__ import Supervisor
from hsm_pool.node.supervisor.agent_process import AgentProcess, parse_agent_report
from hsm_pool.node.supervisor.controller_process import ControllerProcess
from hsm_pool.node.supervisor.pool_processes import PoolProcesses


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


def empty_pool(directory: Path) -> Any:
    """Return a prepared pool that has no processes."""
    absent = dict.fromkeys(("issuer", "key_fetcher_command", "cloud", "shared_port"))
    key_sets = SimpleNamespace(update=lambda: False)
    return SimpleNamespace(directory=directory, indexes=[], key_sets=key_sets, **absent)


@pytest.fixture
def signals() -> Iterator[Any]:
    """A signal pipe that is readable, and that stops the supervisor after one iteration."""
    reader, writer = os.pipe()
    os.write(writer, b"x")
    pipe = SimpleNamespace(reader=reader, stopping=False, drain=lambda: setattr(pipe, "stopping", True))
    yield pipe
    os.close(reader)
    os.close(writer)


def exiting_child(*exit_codes: int | None) -> Child:
    process: Any = SimpleNamespace(pid=4711, stdout=None, poll=iter(exit_codes).__next__)
    return Child("child", ["true"], None, (60.0, 60.0), process=process, start_at=None)


def test_partial_output_of_a_child_that_exits_between_polls_is_discarded(tmp_path: Path, signals) -> None:
    """Otherwise the next child's output would be appended to it, and a stale PID would remain."""
    agent = AgentProcess(0, tmp_path, exiting_child(None, 0, 0))
    agent.receive(line() + b"\n" + line()[:20])
    processes = PoolProcesses(empty_pool(tmp_path), signals, region_stopped=False)
    processes.agents.append(agent)
    assert not processes.supervise()
    assert processes.supervise()
    assert agent.child.process is None
    assert agent.report.process_ids == {}
    agent.receive(line() + b"\n")
    assert agent.report == parse_agent_report(line())


def test_the_process_id_of_a_controller_that_has_exited_is_cleared(tmp_path: Path, signals) -> None:
    processes = PoolProcesses(empty_pool(tmp_path), signals, region_stopped=False)
    processes.controller = ControllerProcess(exiting_child(0, 0), "", resolves_names=False)
    processes.controller.process_id = 4711
    processes.supervise()
    assert processes.controller.process_id is None


def test_a_delayed_controller_is_due_after_the_signal_and_only_once() -> None:
    controller = Child("fabric-controller", ["true"], None, (60.0, 60.0))
    before = signal.getsignal(signal.SIGUSR1)
    try:
        ControllerProcess(controller, "", resolves_names=False).delay()
        assert not controller.due()
        signal.raise_signal(signal.SIGUSR1)
        assert controller.due()
        controller.start()
        signal.raise_signal(signal.SIGUSR1)
        assert not controller.due()
    finally:
        signal.signal(signal.SIGUSR1, before)
        controller.kill()


def run_once(directory: Path, signals: Any, change: Callable[[], object]) -> int:
    """Run one round of a supervisor that has no children, after a change to its files."""
    supervisor = Supervisor(empty_pool(directory), signals)
    change()
    with mock.patch.object(connection_file, "write"):
        return supervisor.run()


@pytest.mark.parametrize("is_replaced", [False, True])
def test_the_supervisor_stops_with_one_line_if_its_directory_is_moved(
    tmp_path: Path, signals, capsys: pytest.CaptureFixture[str], is_replaced: bool
) -> None:
    def move() -> None:
        pool.rename(tmp_path / "moved")
        if is_replaced:
            pool.mkdir()
            (pool / "connection.json").touch()

    pool = tmp_path / "pool"
    pool.mkdir()
    assert run_once(pool, signals, move) == 1
    assert "moved or removed" in json.loads(capsys.readouterr().err)["event"]
    assert (pool / "connection.json").exists() is is_replaced  # it belongs to another pool


def test_the_supervisor_rotates_its_own_log(tmp_path: Path, signals, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hsm_pool.node.process_control.processes._LOG_BYTES_MAX", 4)
    assert run_once(tmp_path, signals, lambda: (tmp_path / "supervisor.log").write_text("full")) == 0
    logs = {file.name: file.read_text() for file in tmp_path.iterdir()}
    assert logs == {"supervisor.log": "", "supervisor.1.log": "full"}
