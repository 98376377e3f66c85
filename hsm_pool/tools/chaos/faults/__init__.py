"""The faults that a chaos run can inject."""

from __future__ import annotations

from typing import Final

from hsm_pool.tools.chaos.faults.clocks import CLOCKS
from hsm_pool.tools.chaos.faults.disks import DISKS
from hsm_pool.tools.chaos.faults.drains import DRAINS
from hsm_pool.tools.chaos.faults.fault import Fault
from hsm_pool.tools.chaos.faults.isolation import ISOLATION
from hsm_pool.tools.chaos.faults.links import LINKS
from hsm_pool.tools.chaos.faults.power import POWER
from hsm_pool.tools.chaos.faults.regions import REGIONS
from hsm_pool.tools.chaos.faults.signals import SIGNALS

FAULTS: Final[dict[str, Fault]] = {
    fault.name: fault for fault in (*SIGNALS, *DISKS, *CLOCKS, *LINKS, ISOLATION, *POWER, *DRAINS, *REGIONS)
}
HOLDABLE: Final = {name: fault for name, fault in FAULTS.items() if fault.scope}


def find_holdable(name: str) -> Fault:
    if name not in HOLDABLE:
        raise ValueError(f"{name!r} is not a fault that can be held; it must be one of {', '.join(HOLDABLE)}")
    return HOLDABLE[name]
