"""Derives the messages, the next commands and the exit code from the partitions' statuses."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from hsm_pool.cli.common.exit_codes import LOCKED, UNREACHABLE
from hsm_pool.cli.common.failures import DOWNLOAD, POLL
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.pool import newest_data, outage, start_failures
from hsm_pool.status.partitions import (
    PartitionStatus,
    has_lost_all_leases,
    process_state,
    serving_indexes,
)
from hsm_pool.cli.security_domain.ceremony_progress import purpose
from hsm_pool.client.connection import Connection
from hsm_pool.common.fault_cause import FaultCause
from hsm_pool.common.probes import ConnectionFault
from hsm_pool.errors import Cause
from mhsm.security_domain.v1 import security_domain_pb2

_OTHERS_MIN = 2
"""The number of partitions that must be serving before another may be replaced.

The pool rejects a replacement that would leave fewer serving. This is part of guarantee G5, which limits the
harm that the fabric controller can do.
"""
FAILURES_SHOWN = 2
"""How often in a row a process must exit before it is reported. A single exit may be a deliberate kill."""
_STORE_DISK_LOST = f"{start_failures.LOST_DISK}: the member is down until the other two admit it"
_STORE_FULL = "the store is nearly full: writes that add data are rejected; delete and purge keys"
_BACK_UP = "back up the pool while one partition still serves\nmhsm backup create --output DIRECTORY"


class _Process(NamedTuple):
    field: str
    title: str
    kill_option: str


_PAUSABLE = (_Process("partition", "process", ""), _Process("store_member", "store member", " --what store"))


def exit_code(rows: list[PartitionStatus]) -> int:
    if len(serving_indexes(rows)) >= 2:
        return 0
    states = {row.state for row in rows}
    if "SERVING" not in states and states & {"PROVISIONED", "LOCKED"}:
        return LOCKED
    return UNREACHABLE


def may_serve_other_clients(rows: list[PartitionStatus]) -> bool:
    """Return whether no partition responds, and a wrong name or certificate may be the only cause."""
    setup_faults = {
        ConnectionFault.LOOKUP_FAILED,
        ConnectionFault.NO_IPV4_ADDRESS,
        ConnectionFault.WRONG_NAME,
        ConnectionFault.UNTRUSTED,
        ConnectionFault.TLS_FAILED,
    }
    if any(row.responds for row in rows):
        return False
    return any(row.cause == fault.name for row in rows for fault in setup_faults)


def partition_lines(row: PartitionStatus) -> Iterator[str]:
    replaced = "its replacement was started and has not finished" if row.half_replaced else ""
    full = _STORE_FULL if row.store_full else ""
    disk = _STORE_DISK_LOST if row.store_disk_lost else ""
    yield from filter(None, (row.reason, replaced, row.audit_failure, full, disk))
    for process in _paused(row):
        yield f"its {process.title} is paused"
    yield from crash_loop_lines(row)


def outage_lines(rows: list[PartitionStatus]) -> Iterator[str]:
    """Explain the problems that the table does not show, because they involve several partitions."""
    if has_lost_all_leases(rows):
        yield "no partition has a lease, so calls fail: leases need two working store members"
    yield from newest_data.lines(rows)


def clock_lines(connection: Connection, rows: list[PartitionStatus]) -> Iterator[str]:
    for entry, row in zip(connection.partitions, rows, strict=True):
        if seconds := row.clock_skew_seconds:
            direction = "ahead of" if seconds > 0 else "behind"
            yield (
                f"partition {entry.index}: the clock of {entry.endpoint.rpartition(':')[0]} is "
                f"{abs(seconds):.1f} s {direction} the others that respond; synchronize the clocks with NTP"
            )


def crash_loop_lines(row: PartitionStatus) -> Iterator[str]:
    for name, (what, log) in reversed(start_failures.PROCESSES.items()):
        failures = row.failures.get(name, 0)
        if failures >= FAILURES_SHOWN:
            index = row.index
            logs = f"nodes/{index}/logs/{log.format(index=index)}.log and those before it"
            # The count goes back to zero when a process has run for a while.
            now = ", and runs at the moment" if row.process_ids.get(name) else ""
            yield f"its {what} does not stay up: ended {failures} times in a row{now}; {logs}"


def annotate_activation(
    rows: list[PartitionStatus], found: Iterable[security_domain_pb2.Ceremony | str]
) -> None:
    """During an activation, set the ``reason`` of each inactive partition to the number of missing shares."""
    for ceremony in found:
        if not isinstance(ceremony, str) and purpose(ceremony) == "activation":
            missing = ceremony.required - ceremony.accepted
            shares = format_count(missing, "more share")
            for row in rows:
                if row.state == "PROVISIONED":
                    row.reason = f"the security domain is downloaded; waits for {shares}"


def next_steps(
    rows: list[PartitionStatus], ceremonies: dict[int, security_domain_pb2.Ceremony]
) -> Iterator[str]:
    yield from resume_commands(rows)
    if steps := newest_data.next_steps(rows):
        yield steps
        return
    if any(row.cause == FaultCause.FAULTY_FIRMWARE for row in rows):
        yield "mhsm-fabric status"
    if ceremonies:  # starting another one would fail
        yield "mhsm security-domain status"
        return
    yield from repair_commands(rows)
    failing = [row for row in rows if row.failures.get("store_member", 0) >= FAILURES_SHOWN]
    if len(failing) == 1 and _can_replace(rows, failing[0]) and not any(repair_commands(rows)):
        yield start_failures.store_remedy(failing[0].index)
    states = {row.state for row in rows}
    if "SERVING" in states:  # a locked partition heals from a serving one
        return
    drained = [row.index for row in rows if row.state == "DRAINED" and not row.half_replaced]
    if drained:  # it has the keys, and gives them to the others when it serves
        yield f"mhsm-fabric resume {drained[0]}"
        return
    if "LOCKED" in states:
        yield _init_recovery(rows)
    if "PROVISIONED" in states:
        is_polled = any(row.cause == Cause.DOWNLOADED_OVER_REST.name for row in rows)
        yield POLL if is_polled else DOWNLOAD


def firmware_steps(connection: Connection, rows: list[PartitionStatus]) -> list[str]:
    steps = outage.unreadable_record_steps(rows, Path(connection.data_directory))
    if steps and len(serving_indexes(rows)) == 1:
        steps += [_BACK_UP, outage.LAST_RESORT]
    return steps


def fallback_steps(rows: list[PartitionStatus]) -> str:
    """Return the steps for a pool with fewer than two serving partitions, if no command repairs it."""
    if sum(row.state == "QUARANTINED" for row in rows) < _OTHERS_MIN or not serving_indexes(rows):
        return "to see whether the pool recovers by itself:\nmhsm status --watch\nmhsm help trouble"
    return (
        f"a replacement needs two serving partitions, so {_BACK_UP}\n"
        "keep all data directories: a quarantined partition can have changes that the backup lacks\n"
        f"{start_failures.RECOVER}"
    )


def repair_commands(rows: list[PartitionStatus]) -> Iterator[str]:
    """Yield the commands that replace each partition that cannot recover, if the other two are serving."""
    serving = set(serving_indexes(rows))
    for row in rows:
        lost = row.state == "LOCKED" and row.cause == Cause.DISK_IS_EMPTY.name
        needed = row.half_replaced or lost or row.has_bad_data or row.store_disk_lost
        if needed and _can_replace(rows, row):
            if row.index in serving:  # it serves through the other store members
                yield f"mhsm-fabric drain {row.index}"
            yield f"mhsm-fabric replace {row.index}"


def _can_replace(rows: list[PartitionStatus], row: PartitionStatus) -> bool:
    if row.ahead_of_store:
        return False
    return len(set(serving_indexes(rows)) - {row.index}) >= _OTHERS_MIN


def resume_commands(rows: list[PartitionStatus]) -> list[str]:
    """Return a command for each paused process."""
    commands = []
    for row in rows:
        for process in _paused(row):
            option = process.kill_option
            commands.append(f"mhsm kill {row.index}{option} --signal CONT")
    return commands


def _paused(row: PartitionStatus) -> list[_Process]:
    return [each for each in _PAUSABLE if process_state(row.process_ids.get(each.field)) == "paused"]


def _init_recovery(rows: list[PartitionStatus]) -> str:
    """Return the unlock command, if possible for a locked partition whose etcd member still has its data."""
    intact = [row.index for row in rows if row.state == "LOCKED" and not row.store_disk_lost]
    at = f" --partition {intact[0]}" if intact and intact[0] else ""
    return f"mhsm security-domain init-recovery{at} --output attempt.json"
