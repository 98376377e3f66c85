"""Explains why the etcd member of one machine of three has not started, although its disk is not lost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hsm_pool.common.network import probes

if TYPE_CHECKING:
    from hsm_pool.client.connection import Connection

_PROBE_SECONDS: Final = 2.0


def awaited_endpoints(connection: Connection) -> list[str]:
    """Return the endpoints of which one must respond before this machine's member starts, if it waits."""
    local = [entry for entry in connection.partitions if entry.is_here]
    if len(local) != 1:
        return []
    own = local[0]
    # The agent starts the member before the partition, unless it has to wait.
    if not own.process_ids.get("partition") or own.process_ids.get("store_member"):
        return []
    if own.store_disk_lost or own.failures.get("store_member"):
        return []
    return [entry.node_endpoint for entry in connection.partitions if not entry.is_here]


def describe(endpoints: list[str]) -> str:
    faults = probes.find_faults(endpoints, _PROBE_SECONDS)
    targets = [f"{each} ({faults[each].value})" if each in faults else each for each in endpoints]
    return (
        "this machine's etcd member has not started: it needs a response from another machine's partition, "
        f"at {' or '.join(targets)}"
    )
