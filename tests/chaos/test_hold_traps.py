"""A test cannot pass without meeting its held fault, on a real pool."""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from hsm_pool.common import held_faults
from hsm_pool.errors import NotFresh
from hsm_pool.testing.calls import Calls
from hsm_pool.testing.managed_hsm import Chaos
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import serves
from tests.chaos.hold_commands import run
from tests.selection import default_cases
from tests.support.running_pool import until

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.shared_pool("testing", with_full=False),
    pytest.mark.timeout(600),
]

FORKING_HOLDER = """
import os, pathlib, sys
from hsm_pool.testing.managed_hsm import ManagedHSM

with ManagedHSM(pathlib.Path(sys.argv[1]), start=False).chaos().hold("pause-agent"):
    if os.fork():
        print("holding", flush=True)
    sys.stdin.read()
    os._exit(0)
"""


@pytest.fixture
def notes():
    return []


@pytest.fixture
def chaos(testing_pool, notes):
    with testing_pool.client() as client:
        client.create_key("signer", key_type="EC", curve="P-256")
    chaos = Chaos(testing_pool, notes.append)
    yield chaos
    chaos.heal()


def sign_at(pool, partition):
    with pool.client(partition=partition) as client:
        client.sign("signer", "ES256", bytes(32))


def test_the_commands_aim_at_the_client_and_report_a_miss(testing_pool, chaos):
    directory = testing_pool.directory
    sign_at(testing_pool, 2)
    run(directory, "status")
    assert run(directory, "fault hold pause-partition --partition last-used")["partitions"] == [2]
    assert [each["miss"] for each in run(directory, "fault release")["released"]] == ["NO_REQUEST"]


@pytest.mark.full
def test_the_release_can_fail_after_a_miss(testing_pool, chaos):
    directory = testing_pool.directory
    release = "fault release --fail-on-miss"
    assert run(directory, release, 1)["error"]["reason"] == "FAULT_MISSED"
    sign_at(testing_pool, 0)
    run(directory, "fault hold kill-partition --partition 1")
    sign_at(testing_pool, 0)
    assert run(directory, release, 1)["error"]["reason"] == "FAULT_MISSED"
    assert testing_pool.all_serve()
    run(directory, "fault hold kill-partition --partition 0")
    sign_at(testing_pool, 2)
    assert run(directory, release)["released"][0]["miss"] == "NOT_CHECKED"
    run(directory, "fault hold pause-agent")
    testing_pool.send_signal(0, "node_agent", signal.SIGCONT)
    assert run(directory, release, 1)["error"]["reason"] == "FAULT_ENDED_EARLY"
    for invalid in ("kill-partition --wait-for-lease-end", "kill-issuer --partition last-used"):
        run(directory, f"fault hold {invalid}", 2)
    run(directory, "fault hold isolate-partition --wait-for-lease-end")
    assert not testing_pool.status(0).fresh


def test_a_hold_is_validated_at_once_and_must_be_entered(chaos, notes):
    for arguments in (("no-such-fault",), ("kill-partition", 7), ("kill-partition", "first")):
        with pytest.raises(ValueError, match="must be"):
            chaos.hold(*arguments)
    with pytest.raises(ValueError, match="only isolate-partition"):
        chaos.hold("kill-partition", wait_for_lease_end=True)
    chaos.hold("kill-partition", fail_on_miss=False)
    chaos.report_unentered_holds()
    chaos.hold("kill-store")
    with pytest.raises(AssertionError, match="kill-store"):
        chaos.report_unentered_holds()
    assert ["no with statement" in note for note in notes] == [True, True]


def test_a_block_can_begin_after_the_lease(testing_pool, chaos):
    sign_at(testing_pool, 1)
    with (
        PoolUnderTest(testing_pool.directory).client(partition=1, timeout_seconds=1) as client,
        chaos.hold("isolate-partition", "last-used", wait_for_lease_end=True),
        pytest.raises(NotFresh),
    ):
        client.sign("signer", "ES256", bytes(32))


@pytest.mark.parametrize(
    "fault", default_cases(["kill-partition", "pause-node", "isolate-partition"], "kill-partition")
)
def test_calls_are_read_during_a_hold_and_an_inner_block_waits(testing_pool, chaos, fault):
    with PoolUnderTest(testing_pool.directory).client("administrator") as administrator:
        calls = Calls(administrator)
        sign_at(testing_pool, 1)
        with chaos.hold("pause-controller"):
            with chaos.hold(fault, 1):
                sign_at(testing_pool, 2)
                assert [call.record["properties"]["partition"] for call in calls.find("KeySign")] == [1, 2]
                calls.clear()
                assert calls.operations() == []
            assert serves(testing_pool.status(1))


@pytest.mark.full
@pytest.mark.sampled(count=2)
@pytest.mark.parametrize(
    ("outer", "inner", "serving"),
    [
        *(
            ([(outer, 0)], (inner, 1), {1, 2})
            for outer, inner in itertools.product(
                ("kill-node", "pause-node", "isolate-partition", "drain-partition"),
                ("kill-partition", "kill-node", "pause-store"),
            )
        ),
        ([("pause-agent", 1)], ("kill-partition", 1), {0, 2}),
        ([("pause-supervisor", None)], ("kill-partition", 1), {0, 1, 2}),
        ([("pause-supervisor", None)], ("kill-node", 1), {0, 2}),
        ([("pause-supervisor", None)], ("kill-issuer", None), {0, 1, 2}),
        ([("pause-agent", 1)], ("kill-controller", None), {0, 1, 2}),
        ([("kill-two-partitions", (0, 2))], ("kill-partition", 1), {1}),
        ([("isolate-partition", 1)], ("kill-partition", 1), {0, 2}),
        ([("kill-store", 0), ("pause-store", 2)], ("kill-partition", 1), set()),
    ],
    ids=str,
)
def test_an_inner_block_waits_for_all_that_can_recover(testing_pool, chaos, notes, outer, inner, serving):
    with ExitStack() as stack:
        for arguments in outer:
            stack.enter_context(chaos.hold(*arguments))
        with chaos.hold(*inner):
            pass
        assert [note for note in notes if "not recovered" in note] == []
        assert all(serves(testing_pool.status(index)) for index in serving)


@pytest.mark.full
def test_killing_one_partition_at_a_time_does_not_lock_an_attended_pool(make_pool, officers, notes):
    pool = make_pool()
    pool.activate(officers, 2)
    chaos = Chaos(pool, notes.append)
    run(pool.directory, "fault hold pause-controller")
    for index in range(3):
        with chaos.hold("kill-partition", index):
            pass
    for index in range(3):
        run(pool.directory, f"fault hold kill-partition --partition {index}")
        run(pool.directory, "fault release kill-partition")
        assert serves(pool.status(index))
    with chaos.hold("kill-all-partitions"):  # only the officers can end this, so the block does not wait
        pass
    pool.unlock(officers[:2])
    run(pool.directory, "fault release")
    assert [note for note in notes if "not recovered" in note] == []


@pytest.mark.usefixtures("chaos")
def test_a_forked_worker_does_not_keep_a_killed_holders_fault(testing_pool):
    command = [sys.executable, "-c", FORKING_HOLDER, testing_pool.directory]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0) as holder:
        assert holder.stdout.readline() == b"holding\n"
        holder.kill()
        until(lambda: not held_faults.read(testing_pool.directory), 60, "the release")
        os.killpg(holder.pid, signal.SIGKILL)
