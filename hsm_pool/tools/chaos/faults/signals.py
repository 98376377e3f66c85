"""Process faults: killing (SIGKILL) and pausing (SIGSTOP) the pool's processes."""

from __future__ import annotations

import random
import signal
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from hsm_pool.client.region_pair import region_directories
from hsm_pool.tools.chaos.faults.effects import have_exited, signal_took_effect
from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault, not_injected
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.development import development_officers
from hsm_pool.tools.harness.local_pool import PARTITIONS, PARTS

Victims = Sequence[tuple[int, str]]
"""Pairs of a partition index and the name of a process on its node."""
Choose = Callable[[PoolUnderTest, random.Random], Victims]
_ALL_PARTITIONS: Final = [(index, "partition") for index in PARTITIONS]


def _on_one_node(*parts: str) -> Choose:
    """Return a function that picks one node at random, and returns its processes named in ``parts``."""

    def choose(_: PoolUnderTest, rng: random.Random) -> Victims:
        index = rng.choice(PARTITIONS)
        return [(index, part) for part in parts]

    return choose


def _leader(pool: PoolUnderTest, _: random.Random) -> Victims:
    # Beside another fault, the members may be unable to agree on a leader.
    leader = pool.acting_leader() if pool.faults_overlap else pool.wait_for_leader()
    return [(leader, "store_member")]


def _leader_and_another(pool: PoolUnderTest, rng: random.Random) -> Victims:
    [(leader, _)] = _leader(pool, rng)
    other = rng.choice([index for index in PARTITIONS if index != leader])
    return [(leader, "store_member"), (other, "store_member")]


def _two_partitions(_: PoolUnderTest, rng: random.Random) -> Victims:
    return [(index, "partition") for index in rng.sample(PARTITIONS, 2)]


def _describe(pool: PoolUnderTest, victims: Victims) -> str:
    text = " and ".join(f"{part.replace('_', ' ')} {index}" for index, part in victims)
    if len(victims) == len(PARTITIONS) * len(PARTS):
        text = "all nodes"
    elif victims == _ALL_PARTITIONS:
        text = "all partitions"
    for name, directory in region_directories(pool.directory).items():
        if directory == pool.directory.resolve():
            text += f" in {name}"
    return text


def _either_region(pool: PoolUnderTest, rng: random.Random) -> PoolUnderTest:
    regions = pool.regions()
    if len(regions) == 1:
        return pool  # without using ``rng``, so that a seed reproduces an earlier release's faults
    return rng.choice(regions)


def signal_victims(pool: PoolUnderTest, victims: Victims, number: signal.Signals) -> ActiveFault:
    """Signal all victims at once. The result names only those that were seen to exit or stop."""
    sent = {victim: pool.send_signal(*victim, number) for victim in victims}
    if pool.faults_overlap and not any(sent.values()):
        return not_injected(f"not running: {_describe(pool, victims)}")
    affected = [victim for victim, process_id in sent.items() if signal_took_effect(process_id, number)]
    resume = None
    if number == signal.SIGSTOP:
        # Resume in the same order, so that a partition continues while its store member is still paused.
        stopped = [(index, process_id) for (index, _), process_id in sent.items() if process_id]
        resume = partial(pool.resume, stopped)
    return ActiveFault(_describe(pool, affected or victims), resume, was_observed=lambda: bool(affected))


def _kill(choose: Choose, pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    pool = _either_region(pool, rng)
    return signal_victims(pool, choose(pool, rng), signal.SIGKILL)


def pause(choose: Choose, pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    pool = _either_region(pool, rng)
    return signal_victims(pool, choose(pool, rng), signal.SIGSTOP)


def _service(name: str, number: signal.Signals, pool: PoolUnderTest, _: random.Random) -> ActiveFault:
    connection = pool.connection
    process_id = {
        "supervisor": connection.supervisor_process_id,
        "fabric controller": connection.fabric_controller.get("process_id"),
        "token issuer": (connection.token_issuer or {}).get("process_id"),
    }[name]
    process_id = pool.signal_on_node(0, process_id, number)  # these processes run on the first machine
    if process_id is None:
        return not_injected(f"the {name} is not running")
    is_affected = signal_took_effect(process_id, number)
    resume = None
    if number == signal.SIGSTOP:
        resume = partial(pool.resume, [(0, process_id)])
    return ActiveFault(name, resume, was_observed=lambda: is_affected)


def _kill_pool(pool: PoolUnderTest, _: random.Random) -> ActiveFault:
    processes = pool.processes()
    pool.kill_supervisor()
    return ActiveFault("every process", pool.start_existing, was_observed=partial(have_exited, processes))


def _kill_all_partitions(pool: PoolUnderTest, _: random.Random) -> ActiveFault:
    """Kill all partitions at once.

    The pool becomes locked, because no running partition holds the keys that decrypt its data. If the pool
    does not unlock itself, it is unlocked at the end of the fault with the key shares of its development
    officers.
    """
    active = signal_victims(pool, _ALL_PARTITIONS, signal.SIGKILL)
    if pool.connection.attended:
        return replace(active, revert=partial(development_officers.unlock, pool.directory))
    return active


def _no_officers(pool: PoolUnderTest) -> str:
    if pool.connection.attended and not development_officers.has_domain(pool.directory):
        return "its officers would have to unlock the pool"
    return ""


def _cannot_start(pool: PoolUnderTest) -> str:
    if pool.connection.supervisor_process_id is None:
        return "the pool runs on several machines"
    return "the pool is attended: officers would have to unlock it" if pool.connection.attended else ""


SIGNALS = (
    Fault("kill-partition", "kill -9 of a partition", partial(_kill, _on_one_node("partition"))),
    Fault("kill-two-partitions", "kill -9 of two partitions at once", partial(_kill, _two_partitions)),
    Fault(
        "kill-all-partitions",
        "kill -9 of all partitions at once; officers unlock an attended pool",
        _kill_all_partitions,
        _no_officers,
    ),
    Fault("kill-store", "kill -9 of a store member", partial(_kill, _on_one_node("store_member"))),
    Fault("kill-store-leader", "kill -9 of the store leader", partial(_kill, _leader)),
    Fault(
        "kill-two-stores",
        "kill -9 of the store leader and another member at once",
        partial(_kill, _leader_and_another),
    ),
    Fault(
        "kill-node",
        "kill -9 of a node agent; its partition and store member end with it",
        partial(_kill, _on_one_node("node_agent")),
    ),
    Fault(
        "kill-controller",
        "kill -9 of the fabric controller",
        partial(_service, "fabric controller", signal.SIGKILL),
    ),
    Fault("kill-issuer", "kill -9 of the cloud process", partial(_service, "token issuer", signal.SIGKILL)),
    Fault("kill-pool", "kill -9 of every process, then mhsm up", _kill_pool, _cannot_start),
    Fault("pause-partition", "a partition is paused for a while", partial(pause, _on_one_node("partition"))),
    Fault(
        "pause-store", "a store member is paused for a while", partial(pause, _on_one_node("store_member"))
    ),
    Fault("pause-store-leader", "the store leader is paused", partial(pause, _leader)),
    Fault(
        "pause-node",
        "a partition and its store member are paused, as if the machine froze",
        partial(pause, _on_one_node("partition", "store_member")),
    ),
    Fault(
        "pause-controller",
        "the fabric controller is paused",
        partial(_service, "fabric controller", signal.SIGSTOP),
    ),
    Fault("pause-issuer", "the cloud process is paused", partial(_service, "token issuer", signal.SIGSTOP)),
    Fault("pause-agent", "a node agent is paused", partial(pause, _on_one_node("node_agent"))),
    Fault(
        "pause-supervisor",
        "the supervisor, which restarts dead processes, is paused",
        partial(_service, "supervisor", signal.SIGSTOP),
    ),
)
