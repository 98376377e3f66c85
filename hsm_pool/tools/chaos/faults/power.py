"""Power faults of simulated hosts, including the loss of a whole machine."""

from __future__ import annotations

import random
import time
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import Final

from hsm_pool.client.waiting import wait_until
from hsm_pool.tools.chaos.faults.effects import STATUS_POLL_SECONDS, have_exited
from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault, not_injected
from hsm_pool.tools.chaos.faults.links import needs_hosts
from hsm_pool.tools.chaos.faults.replacements import needs_replaceable_partition, repair_of, replaceable
from hsm_pool.tools.chaos.on_hosts import SOURCES, PoolOnHosts
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS, serves

_START_SECONDS: Final = 15.0
_LAST_HOST_SECONDS: Final = 12.0
"""How long the last host stays off if the first two respond but do not serve."""
_SERVE_SECONDS: Final = 2.0


def _cut_power(pool: PoolOnHosts, indexes: Iterable[int]) -> list[int]:
    """Power off those of the hosts that are on, and return the PIDs of their processes."""
    running = list(filter(pool.hosts.is_on, indexes))
    processes = [process for index in running for process in pool.hosts.processes(index).values()]
    for index in running:
        pool.hosts.power_off(index)
    return processes


def _power_off(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    assert isinstance(pool, PoolOnHosts)
    index = rng.choice(PARTITIONS)
    if not pool.hosts.is_on(index):
        return not_injected(f"host {index} is off")
    processes = _cut_power(pool, [index])
    return ActiveFault(f"host {index}", lambda: pool.boot(index), was_observed=lambda: have_exited(processes))


def _power_off_all(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    assert isinstance(pool, PoolOnHosts)
    return _outage(pool, rng.sample(PARTITIONS, len(PARTITIONS)))


def _outage(pool: PoolOnHosts, order: list[int]) -> ActiveFault:
    first, second, last = order
    processes = _cut_power(pool, PARTITIONS)

    def end() -> None:
        for host in (first, second):
            pool.boot(host)
            wait_until(partial(pool.status, host), _START_SECONDS, STATUS_POLL_SECONDS)
        # Two hosts are a quorum. Let the clients see what they serve without the third.
        wait_until(
            lambda: any(serves(pool.status(host)) for host in (first, second)),
            _LAST_HOST_SECONDS,
            STATUS_POLL_SECONDS,
        )
        time.sleep(_SERVE_SECONDS)
        pool.boot(last)

    victims = f"all hosts, which start in the order {first}, {second}, {last}"
    return ActiveFault(victims, end, was_observed=lambda: have_exited(processes))


def _lose_host(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    assert isinstance(pool, PoolOnHosts)
    candidates = list(filter(pool.hosts.is_on, replaceable(pool)))
    if not candidates:
        return not_injected("no host that can be replaced is on")
    index = rng.choice(candidates)
    source = rng.choice(SOURCES)
    order = rng.sample(PARTITIONS, len(PARTITIONS))
    if rng.choice((False, True)):  # favor the hardest case: no peer can tell the host that it has run before
        order.sort(key=lambda host: host != index)
    repair = repair_of(pool, index)
    outage = _outage(pool, order)
    pool.replace_disk(index, source)
    return replace(
        outage,
        victims=f"the disk of host {index} (restored from its {source}) and {outage.victims}",
        repair=repair,
    )


POWER = (
    Fault("power-off-host", "a host loses power and restarts", _power_off, needs_hosts),
    Fault("power-off-all", "all hosts lose power, and restart in any order", _power_off_all, needs_hosts),
    Fault(
        "lost-host",
        "power-off-all destroys one host's disk; an operator restores and replaces it",
        _lose_host,
        lambda pool: needs_hosts(pool) or needs_replaceable_partition(pool),
    ),
)
