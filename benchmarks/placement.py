"""Simulates many pools on many machines: how often two concurrent failures cause an outage, and its extent.

A pool has three partitions on three machines and needs two of them. Machines fail randomly and independently,
and are repaired one by one. *Scattered* pools use any three machines, the least loaded first. For *grouped*
pools, the machines form groups of three, and each pool is placed in one group.
"""

from __future__ import annotations

import argparse
import heapq
import itertools
import json
import random
from collections import Counter
from dataclasses import dataclass
from typing import Any, Final

PARTITIONS: Final = 3
_HOURS_A_YEAR: Final = 8766.0
Placement = tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Fleet:
    """The simulation's parameters; times are in hours."""

    machines: int
    pools: int
    failures_a_year: float
    repair_hours: float
    years: int


def scattered(fleet: Fleet, draw: random.Random) -> list[Placement]:
    """Place each pool on the three least loaded machines, breaking ties at random."""
    load: Counter[int] = Counter(dict.fromkeys(range(fleet.machines), 0))
    placements = []
    for _ in range(fleet.pools):
        chosen = sorted(load, key=lambda machine: (load[machine], draw.random()))[:PARTITIONS]
        load.update(chosen)
        placements.append(tuple(sorted(chosen)))
    return placements


def grouped(fleet: Fleet, _: random.Random) -> list[Placement]:
    """Give each pool one of the groups of three machines, in turn."""
    groups = [tuple(range(first, first + PARTITIONS)) for first in range(0, fleet.machines - 2, PARTITIONS)]
    return [groups[pool % len(groups)] for pool in range(fleet.pools)]


def simulate(fleet: Fleet, placements: list[Placement], draw: random.Random) -> dict[str, Any]:
    """Simulate years of machine failures and repairs; return the impact on customers."""
    by_pair: dict[tuple[int, int], list[int]] = {}
    for pool, placement in enumerate(placements):
        for pair in itertools.combinations(placement, 2):
            by_pair.setdefault(pair, []).append(pool)
    rate = fleet.failures_a_year / _HOURS_A_YEAR
    end = fleet.years * _HOURS_A_YEAR
    events = [(draw.expovariate(rate), machine, True) for machine in range(fleet.machines)]
    heapq.heapify(events)
    down: dict[int, float] = {}
    hours = outages = most = 0.0
    while events and events[0][0] < end:
        now, machine, fails = heapq.heappop(events)
        if not fails:
            del down[machine]
            heapq.heappush(events, (now + draw.expovariate(rate), machine, True))
            continue
        back = now + draw.expovariate(1 / fleet.repair_hours)
        heapq.heappush(events, (back, machine, False))
        hit = {
            pool: max(0.0, min(back, until) - now)
            for other, until in down.items()
            for pool in by_pair.get((min(machine, other), max(machine, other)), ())
        }
        down[machine] = back
        if hit:
            outages += 1
            most = max(most, len(hit))
            hours += sum(hit.values())
    pool_years = fleet.pools * fleet.years
    return {
        "minutes_without_majority_a_pool_and_year": round(60 * hours / pool_years, 2),
        "availability": round(1 - hours / (pool_years * _HOURS_A_YEAR), 8),
        "outages_a_year": round(outages / fleet.years, 2),
        "most_pools_at_once": int(most),
        "most_pools_on_a_machine": max(Counter(itertools.chain(*placements)).values()),
    }


def main(argv: list[str]) -> int:
    """Simulate both ways, with the same failures; the output is one JSON object."""
    parser = argparse.ArgumentParser(prog="benchmark placement", description=__doc__)
    parser.add_argument("--machines", type=int, default=30)
    parser.add_argument("--pools", type=int, default=300)
    parser.add_argument("--failures-a-year", type=float, default=4.0, help="of one machine")
    parser.add_argument("--repair-hours", type=float, default=2.0)
    parser.add_argument("--years", type=int, default=2_000, help="simulated")
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args(argv)
    if given.machines < PARTITIONS:
        parser.error(f"--machines must be at least {PARTITIONS}")
    if min(given.pools, given.failures_a_year, given.repair_hours, given.years) <= 0:
        parser.error("--pools, --failures-a-year, --repair-hours and --years must be positive")
    fleet = Fleet(given.machines, given.pools, given.failures_a_year, given.repair_hours, given.years)
    found = {
        strategy.__name__: simulate(
            fleet, strategy(fleet, random.Random(given.seed)), random.Random(given.seed)
        )
        for strategy in (scattered, grouped)
    }
    print(json.dumps(found, indent=2))
    return 0
