"""Ports for a test's servers that no pool of another test process chooses meanwhile."""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

from hsm_pool.node.provisioning import port_reservations, ports


def reserved_ports(count: int, excluded: Collection[int] = ()) -> list[int]:
    """Return free ports, which stay reserved until this process ends."""
    process = Path(f"/proc/{os.getpid()}")
    with port_reservations.locked() as reservations:
        chosen = ports.free_ports(count, {*reservations.ports, *excluded})
        reservations.reserve(process, chosen, building=process)
    return chosen
