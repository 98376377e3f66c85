"""G8: operators can work while any one partition is out of service. The commands are in ``outage_table``."""

from __future__ import annotations

import re
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from fabric_controller.cli import cli as fabric_group
from hsm_pool.cli.main import mhsm as mhsm_group
from mhsm.enclave.v1 import enclave_pb2
from tests.integration.cli import outage_table
from tests.integration.cli.outage_table import Step
from tests.selection import full_only
from tests.support import forked_cli
from tests.support.command_tree import command_names
from tests.support.fabric_access import drain_now, mhsm_fabric, retry_fabric_command
from tests.support.running_pool import RunningPool, TestOfficer, until


def test_every_command_is_in_the_table() -> None:
    commands = {*command_names(mhsm_group, "mhsm"), *command_names(fabric_group, "mhsm-fabric")}
    run = {name for name in commands for step in outage_table.STEPS if f"{step.line} ".startswith(f"{name} ")}
    not_run = {
        f"{group} {name}"
        for groups in outage_table.NOT_RUN.values()
        for group, names in groups.items()
        for name in names.split(", ")
    }
    assert commands - run == not_run, "update tests/integration/cli/outage_table.py"


def _await_others(pool: RunningPool, down: int, state: str) -> None:
    def is_ready(index: int) -> bool:
        status = pool.status(index)
        if status is None or enclave_pb2.PartitionState.Name(status.state) != f"PARTITION_STATE_{state}":
            return False
        return status.fresh or state != "SERVING"

    until(lambda: all(map(is_ready, {0, 1, 2} - {down})), 60, f"the other partitions are {state}")


@contextmanager
def _outage(pool: RunningPool, kind: str, down: int) -> Iterator[None]:
    if kind == "drained":
        drain_now(pool, down)
        try:
            yield
        finally:
            retry_fabric_command(pool, "resume", str(down))
        return
    # A paused node agent restarts nothing, as if its machine were off.
    with pool.paused(down, "node_agent", "partition", "store_member"):
        if kind == "killed":
            pool.send_signal(down, "partition", signal.SIGKILL)
            pool.send_signal(down, "store_member", signal.SIGKILL)
        yield


def _run(pool: RunningPool, steps: list[Step], kind: str, down: int) -> None:
    values = {"down": down, "last": max({0, 1, 2} - {down}), "case": f"{kind}-{down}-{len(steps)}"}
    failures = []
    for step in steps:
        program, *arguments = step.line.format(**values).split()
        ended = forked_cli.run(arguments, None) if program == "mhsm" else mhsm_fabric(pool, *arguments)
        expected = step
        if kind == "drained" and step.when_drained is not None:
            expected = Step(step.line, step.when_drained)
        output = ended.stdout + ended.stderr
        if ended.returncode != expected.exit_code or not re.search(expected.output.format(**values), output):
            failures.append(f"{expected} ended with {ended.returncode}:\n{output[-1000:]}")
    assert not failures, "\n".join(failures)


@pytest.fixture(scope="module")
def active_pool(make_pool: Callable[..., RunningPool]) -> RunningPool:
    return make_pool(attended=False, options=("--activate", "--testing", "--payment"))


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.sampled("steps")
@pytest.mark.parametrize(
    ("kind", "down", "steps"),
    [
        ("killed", 0, "CORE"),
        *(full_only("killed", down, "ACTIVE_POOL") for down in range(3)),
        full_only("drained", 0, "ACTIVE_POOL"),
        ("drained", 1, "CORE"),
        full_only("drained", 2, "CORE"),
        full_only("paused", 0, "ACTIVE_POOL"),
    ],
)
def test_operator_commands_work_without_one_partition(
    active_pool: RunningPool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
    down: int,
    steps: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MHSM_DATA_DIR", str(active_pool.directory))
    outage_table.write_inputs(tmp_path, outage_table.officers_in(active_pool.directory))
    active_pool.await_states(["SERVING"] * 3)
    with _outage(active_pool, kind, down):
        with active_pool.client() as client:  # a write waits for etcd's election and the old lease
            client.create_key("outage", key_type="EC", curve="P-256")
        _await_others(active_pool, down, "SERVING")
        _run(active_pool, getattr(outage_table, steps), kind, down)


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize("down", range(3))
def test_a_pool_is_activated_and_unlocked_without_one_partition(
    make_pool: Callable[..., RunningPool],
    officers: list[TestOfficer],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    down: int,
) -> None:
    pool = make_pool()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MHSM_DATA_DIR", str(pool.directory))
    outage_table.write_inputs(tmp_path, officers)
    with _outage(pool, "killed", down):
        _run(pool, outage_table.NEW_POOL, "killed", down)
        _await_others(pool, down, "SERVING")
        for index in {0, 1, 2} - {down}:
            pool.send_signal(index, "partition", signal.SIGKILL)
        _await_others(pool, down, "LOCKED")
        _run(pool, outage_table.LOCKED_POOL, "killed", down)
        _await_others(pool, down, "SERVING")
    pool.await_states(["SERVING"] * 3)


@pytest.mark.pool(count=2)
@pytest.mark.slow
@pytest.mark.full
def test_regions_are_managed_while_a_partition_is_drained(
    make_pool: Callable[..., RunningPool], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A drain is the only kind of outage that outlasts the restart of a region."""
    pool = make_pool(attended=False, options=("--activate", "--testing"))
    monkeypatch.setenv("MHSM_DATA_DIR", str(pool.directory))
    drain_now(pool, 0)
    _run(pool, outage_table.REGIONS, "drained", 0)
