"""Groups the faults that can overlap into classes."""

from __future__ import annotations

from typing import Final

from hsm_pool.tools.chaos.faults.links import LINKS
from hsm_pool.tools.chaos.faults.power import POWER
from hsm_pool.tools.chaos.faults.signals import SIGNALS

DISK_LOSSES: Final = ("lost-disk", "flipped-octets", "damaged-log", "lost-host")
"""The guarantees cover only one of these at a time."""
OUTAGES: Final = ("power-off-all", "lost-host")
"""No process runs while one of these is active."""

CLASS_OF: Final = {
    **{fault.name: fault.name.partition("-")[0] for fault in SIGNALS if fault.name != "kill-pool"},
    **{fault.name: "link" for fault in LINKS},
    **{fault.name: "power" for fault in POWER},
    **dict.fromkeys(("failing-writes", "failing-sync", *DISK_LOSSES), "disk"),
    "isolate-partition": "link",
    "clock-jump": "clock",
    "drain-partition": "drain",
}
"""A fault that takes down a whole single-machine pool or a region has no class, and cannot overlap."""
