"""Faults of a Managed HSM's two regions, and of the link between them."""

from __future__ import annotations

import random
import signal
from functools import partial
from typing import Final

from hsm_pool.client.region_pair import RegionPair, region_directories
from hsm_pool.common.held_faults import Action
from hsm_pool.tools.chaos.faults.effects import have_exited
from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault, Scope, not_injected
from hsm_pool.tools.chaos.faults.signals import signal_fault
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTS

_LAGS: Final = ("1s", "2s", "6m")


def _kill_region(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    name, directory = rng.choice(list(region_directories(pool.directory).items()))
    files = pool.region_files()
    partitions = PoolUnderTest(directory).connection.partitions
    processes = [entry.process_ids.get("partition") for entry in partitions]
    files.stop(directory)
    return ActiveFault(name, partial(files.start, directory), was_observed=partial(have_exited, processes))


def _cut_link(pool: PoolUnderTest, _: random.Random) -> ActiveFault:
    files = pool.region_files()
    files.set_link(cut=True)
    return ActiveFault(
        "the link", partial(files.set_link, cut=False), was_observed=lambda: files.report().is_cut
    )


def _kill_link(pool: PoolUnderTest, _: random.Random) -> ActiveFault:
    if process_id := pool.send_signal(0, "link", signal.SIGKILL):
        return ActiveFault("the link", was_observed=partial(have_exited, [process_id]))
    return not_injected("the link is not running")


def _lag(pool: PoolUnderTest, rng: random.Random) -> ActiveFault:
    def set_lag(duration: str) -> None:
        pool.retry_while_unavailable(partial(RegionPair(pool.directory).set_lag, duration))

    def is_lagging() -> bool:
        return any(region.lag_seconds for region in RegionPair(pool.directory).status().regions)

    lag = rng.choice(_LAGS)
    set_lag(lag)
    return ActiveFault(f"both regions, by {lag}", partial(set_lag, "0s"), was_observed=is_lagging)


def why_not_extended(pool: PoolUnderTest) -> str:
    """Return "" if the pool has two regions that are running."""
    if len(pool.regions()) == 1:
        return "the Managed HSM needs a second region, and both must be running (mhsm help regions)"
    return ""


def _cannot_restart(pool: PoolUnderTest) -> str:
    if pool.connection.attended:
        return "the pool is attended: officers would have to unlock it"
    return why_not_extended(pool)


def _cannot_lag(pool: PoolUnderTest) -> str:
    if reason := why_not_extended(pool):
        return reason
    if not any(status and status.testing for status in pool.statuses()):
        return "the pool was not started with --testing"
    return ""


REGIONS = (
    Fault(
        "kill-region",
        "kill -9 of a region's processes, then a restart",
        _kill_region,
        _cannot_restart,
        Scope(Action.STOP_REGION, PARTS, nodes=3, missing=why_not_extended),
    ),
    signal_fault(
        "pause-region",
        "all nodes of a region are paused",
        Scope(Action.PAUSE, PARTS, nodes=3, missing=why_not_extended),
    ),
    Fault("cut-region-link", "the link between the regions is cut", _cut_link, why_not_extended),
    Fault(
        "kill-region-link",
        "kill -9 of the link between the regions",
        _kill_link,
        why_not_extended,
        Scope(Action.KILL, ("link",), nodes=0, missing=why_not_extended),
    ),
    Fault("region-lag", "both regions hold back their changes", _lag, _cannot_lag),
)
