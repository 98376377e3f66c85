"""G5: the controller on a real pool, killed and disrupted at arbitrary moments."""

from __future__ import annotations

import json
import os
import random
import signal
import threading
import time
from collections.abc import Iterator

import grpc
import pytest

from hsm_pool.errors import MHSMError
from mhsm.keys.v1 import keys_pb2
from tests.support.fabric_access import (
    DRAINED,
    Fabric,
    FloorWatcher,
    drain_now,
    history,
    mhsm_fabric,
    retry_fabric_command,
)
from tests.support.running_pool import RunningPool, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.shared_pool("vaults")]


@pytest.fixture
def fabric(pool: RunningPool) -> Iterator[Fabric]:
    pool.await_states(["SERVING"] * 3)
    fabric = Fabric(pool)
    yield fabric
    mhsm_fabric(pool, "halt")
    for index in range(3):
        if fabric.state(index) == DRAINED:
            fabric.resume(index)
    fabric.close()
    pool.await_states(["SERVING"] * 3)


def incarnations(pool: RunningPool) -> list[int]:
    return [pool.status(index).incarnation for index in range(3)]


def is_drained(fabric: Fabric, index: int) -> bool:
    """Return whether a partition reports DRAINED; False while it is restarting."""
    try:
        return fabric.state(index) == DRAINED
    except grpc.RpcError:
        return False


def work_state(pool: RunningPool) -> str:
    result = mhsm_fabric(pool, "status", "--json")
    return str(json.loads(result.stdout)["work"]["state"])


@pytest.mark.full
def test_a_rolling_restart_under_load_restarts_each_once(pool: RunningPool, fabric: Fabric) -> None:
    """Clients see no errors; the journal shows drain, restart and resume for one partition at a time."""
    with pool.client() as client:
        client.create_key("rolling", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    stop = threading.Event()
    failed: list[BaseException] = []

    def work() -> None:
        with pool.client() as client:
            while not stop.is_set():
                try:
                    client.sign("keys/rolling", "ES256", bytes(32))
                except MHSMError as error:
                    failed.append(error)
                    return

    before, entries_before = incarnations(pool), len(history(pool))
    worker, watcher = threading.Thread(target=work), FloorWatcher(fabric)
    worker.start()
    try:
        planned = retry_fabric_command(pool, "restart", "--all", "--dry-run", "--json")
        steps = [f"{verb} {index}" for index in range(3) for verb in ("drain", "restart", "resume")]
        assert json.loads(planned.stdout)["steps"] == steps
        assert incarnations(pool) == before, "a dry run does nothing"
        completed = mhsm_fabric(pool, "restart", "--all")
    finally:
        stop.set()
        worker.join()
        watcher.close()
    assert completed.returncode == 0, completed.stderr
    assert not failed
    assert incarnations(pool) == [number + 1 for number in before]
    assert watcher.min_in_service == 2
    assert watcher.polls > 10
    entries = history(pool)[entries_before:]
    sent = [f"{e['verb'].lower()} {e['partition']}" for e in entries if e["kind"] == "command"]
    # A drained partition is resumed and drained again if the others' leases expire; count the last time.
    assert list(dict.fromkeys(reversed(sent)))[::-1] == steps
    assert [entry["kind"] for entry in (entries[0], entries[-1])] == ["goal", "done"]


@pytest.mark.full
@pytest.mark.longer_with_soak
def test_g5_the_controller_is_killed_at_random_points_of_roll_outs(
    pool: RunningPool, fabric: Fabric, soak: bool, seed: int
) -> None:
    """The controller resumes its work, never drains a second partition and never reuses a counter."""
    kills = 20 if soak else 4
    generator = random.Random(seed)
    pause = threading.Event()
    watcher = FloorWatcher(fabric)
    before = incarnations(pool)
    try:
        killed = 0
        while killed < kills:
            begun = mhsm_fabric(pool, "restart", "--all", "--no-wait")
            assert begun.returncode == 0, begun.stderr
            while killed < kills and work_state(pool) == "running":
                pause.wait(generator.uniform(0, 2.0))
                process_id = pool.connection.fabric_controller["process_id"]
                if process_id:
                    os.kill(process_id, signal.SIGKILL)
                    killed += 1
                    until(
                        lambda old=process_id: (  # type: ignore[misc]
                            pool.connection.fabric_controller["process_id"] not in {None, old}
                        ),
                        30,
                        "the controller is started again",
                    )
            until(lambda: work_state(pool) != "running", 120, "the roll-out ends")
            assert work_state(pool) == "idle"
    finally:
        watcher.close()
    assert watcher.min_in_service == 2
    assert all(after > old for after, old in zip(incarnations(pool), before, strict=True))
    counters = [entry["counter"] for entry in history(pool) if entry["kind"] == "command"]
    assert counters == sorted(set(counters))
    pool.await_states(["SERVING"] * 3)


@pytest.mark.parametrize("moment", ["draining", "drained"])
@pytest.mark.full
def test_g5_a_roll_out_completes_when_another_partition_is_killed(
    pool: RunningPool, fabric: Fabric, moment: str
) -> None:
    """The roll-out waits, resumes its drained partition if needed, drains none meanwhile, and completes."""
    journal = pool.directory / "fabric" / "journal"
    written = journal.stat().st_size
    begun = mhsm_fabric(pool, "restart", "0", "1", "--no-wait")
    assert begun.returncode == 0, begun.stderr

    if moment == "drained":
        until(lambda: any(is_drained(fabric, index) for index in range(2)), 60, "one is out")
    else:
        deadline = time.monotonic() + 60
        # The command is journaled before it is sent. Busy wait: a drain takes milliseconds.
        while b'"verb":"DRAIN"' not in journal.read_bytes()[written:]:
            assert time.monotonic() < deadline
    # Kill its store member too, so that it stays down for more than a moment.
    pool.send_signal(2, "store_member", signal.SIGKILL)
    pool.send_signal(2, "partition", signal.SIGKILL)
    until(lambda: work_state(pool) != "running", 120, "the roll-out ends")
    assert work_state(pool) == "idle"
    pool.await_states(["SERVING"] * 3)


@pytest.mark.full
def test_a_roll_out_can_be_halted_and_resumed(pool: RunningPool, fabric: Fabric) -> None:
    before = incarnations(pool)
    assert mhsm_fabric(pool, "halt").returncode == 1, "there is nothing to halt"
    assert mhsm_fabric(pool, "resume").returncode == 1
    with pool.paused(2, "partition"):
        # One partition is unresponsive, so none may be drained and the restart waits.
        assert mhsm_fabric(pool, "restart", "0", "--no-wait").returncode == 0
        for option in ("--no-wait", "--dry-run"):
            assert mhsm_fabric(pool, "restart", "1", option).returncode == 1, "one goal at a time"
        silent = [
            mhsm_fabric(pool, verb, "2", "--dry-run").returncode for verb in ("drain", "resume", "restart")
        ]
        assert silent == [5, 5, 5], "as the commands would end"
        until(lambda: "partition 2 is UNREACHABLE" in mhsm_fabric(pool, "status").stdout, 30, "it says why")
        assert mhsm_fabric(pool, "halt", "--dry-run").returncode == 0
        assert work_state(pool) == "running"
        assert mhsm_fabric(pool, "halt").returncode == 0
        assert work_state(pool) == "halted"
    pool.await_states(["SERVING"] * 3)
    assert incarnations(pool) == before
    assert mhsm_fabric(pool, "resume").returncode == 0
    until(lambda: work_state(pool) == "idle", 60, "the end of the work")
    assert incarnations(pool) == [before[0] + 1, *before[1:]]


@pytest.mark.full
def test_mhsm_status_reports_a_hung_controller(pool: RunningPool) -> None:
    controller = pool.connection.fabric_controller
    os.kill(controller["process_id"], signal.SIGSTOP)
    try:
        pool_options = ("--data-dir", str(pool.directory))
        until(lambda: "it is stopped or hung" in mhsm("status", *pool_options).stdout, 60, "the finding")
        status = json.loads(mhsm("status", "--json", *pool_options).stdout)["fabric_controller"]
        assert status["silent_seconds"] >= 20
    finally:
        os.kill(controller["process_id"], signal.SIGCONT)


def test_failover_names_the_new_holder(pool: RunningPool, fabric: Fabric) -> None:
    def handed_over() -> dict[str, int] | None:
        """Return the old and new holder of the role; None if a lapsed lease left no holder."""
        planned, done = (mhsm_fabric(pool, "failover", *dry, "--json") for dry in (("--dry-run",), ()))
        if planned.returncode or done.returncode:
            return None
        found: dict[str, int] = json.loads(done.stdout)
        assert found["from"] == json.loads(planned.stdout)["holder"]
        return found

    done = until(handed_over, 60, "a failover")
    assert done["to"] != done["from"]
    until(lambda: fabric.status(done["to"]).housekeeper, 60, "the new holder says so")


def test_dry_runs_report_what_would_be_rejected(pool: RunningPool, fabric: Fabric) -> None:
    retry_fabric_command(pool, "drain", "0", "--dry-run")
    assert fabric.state(0) != DRAINED
    drained = drain_now(pool, 1, "--json")
    assert json.loads(drained.stdout) == {"partition": 1, "state": "DRAINED"}
    refused = mhsm_fabric(pool, "drain", "0", "--dry-run")
    assert refused.returncode == 1
    assert "next: " in refused.stderr
    assert mhsm_fabric(pool, "resume", "1", "--dry-run").returncode == 0
    assert fabric.state(1) == DRAINED
    assert mhsm_fabric(pool, "resume", "1").returncode == 0
