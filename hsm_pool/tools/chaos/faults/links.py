"""Network faults: dropped, delayed and corrupted traffic."""

from __future__ import annotations

import random
from typing import Final

from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault
from hsm_pool.tools.chaos.hosts import BRIDGE
from hsm_pool.tools.chaos.on_hosts import PoolOnHosts
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS

_ENDS: Final = {**{index: f"host {index}" for index in PARTITIONS}, BRIDGE: "the clients"}
_LATE_SECONDS: Final = (0.05, 0.5)
_CORRUPTED_ONE_IN: Final = 10
"""One in this many packets is corrupted. Every connection breaks eventually, but some calls succeed."""


def needs_hosts(pool: PoolUnderTest) -> str:
    return "" if isinstance(pool, PoolOnHosts) else "the pool does not run on separate hosts: use --hosts"


def _cut_link(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    assert isinstance(pool, PoolOnHosts)
    sender, receiver = rng.sample(PARTITIONS, 2)
    pool.hosts.cut(sender, receiver)
    return _link_fault(pool, _link(sender, receiver))


def _slow_link(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    assert isinstance(pool, PoolOnHosts)
    sender, receiver = rng.sample(tuple(_ENDS), 2)
    seconds = rng.uniform(*_LATE_SECONDS)
    pool.hosts.delay(sender, receiver, seconds)
    return _link_fault(pool, f"{_link(sender, receiver)}, {seconds * 1000:.0f} ms")


def _stalled_link(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    """Hold back a link's traffic until the fault ends, so that its messages are outdated when they arrive."""
    assert isinstance(pool, PoolOnHosts)
    sender, receiver = rng.sample(tuple(_ENDS), 2)
    pool.hosts.stall(sender, receiver)
    return _link_fault(pool, _link(sender, receiver))


def _corrupted_link(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    assert isinstance(pool, PoolOnHosts)
    sender, receiver = rng.sample(tuple(_ENDS), 2)
    pool.hosts.corrupt(sender, receiver, _CORRUPTED_ONE_IN)
    return _link_fault(pool, _link(sender, receiver))


def _link_fault(pool: PoolOnHosts, victims: str, links: int = 1) -> ActiveFault:
    """Return the fault of the ``links`` that were changed last. Reverting it heals all links."""
    relays = pool.hosts.relays[-links:]
    return ActiveFault(victims, pool.hosts.heal, was_observed=lambda: pool.hosts.has_affected_traffic(relays))


def _link(sender: int, receiver: int) -> str:
    return f"from {_ENDS[sender]} to {_ENDS[receiver]}"


def _isolate(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    """Cut a host off from the other hosts. Clients can still reach it, and must not get stale responses."""
    assert isinstance(pool, PoolOnHosts)
    index = rng.choice(PARTITIONS)
    for other in PARTITIONS:
        if other != index:
            pool.hosts.cut(index, other)
            pool.hosts.cut(other, index)
    return _link_fault(pool, f"host {index}", links=2 * (len(PARTITIONS) - 1))


LINKS = (
    Fault("cut-link", "traffic between two hosts is dropped in one direction", _cut_link, needs_hosts),
    Fault("slow-link", "traffic on a link between hosts or clients is delayed", _slow_link, needs_hosts),
    Fault(
        "stalled-link",
        "traffic on a link is held back, then delivered all at once",
        _stalled_link,
        needs_hosts,
    ),
    Fault(
        "corrupted-link",
        "some packets on a link are corrupted without TCP noticing",
        _corrupted_link,
        needs_hosts,
    ),
    Fault("isolate-host", "a host can reach the clients but no other host", _isolate, needs_hosts),
)
