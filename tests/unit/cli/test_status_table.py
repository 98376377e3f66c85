"""mhsm status on terminals of every width: a line for each partition, never a wrapped one."""

from __future__ import annotations

import io
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import pytest
from rich.console import Console

from hsm_pool.cli.common.runner import failure_of
from hsm_pool.cli.pool.status_command import COLUMNS, table
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.errors import Cause, NotActivated
from hsm_pool.status.diagnosis import diagnose
from hsm_pool.status.findings import steps_of
from hsm_pool.status.inspection import annotate_activation
from hsm_pool.status.observations import Observations
from hsm_pool.status.partitions import read_status_rows
from hsm_pool.status.rows import PartitionStatus
from mhsm.enclave.v1 import enclave_pb2
from mhsm.pool.v1 import pool_pb2
from mhsm.security_domain.v1 import security_domain_pb2

if TYPE_CHECKING:
    from hsm_pool.client.connection import Connection
    from hsm_pool.client.pool import Pool


def rows() -> list[PartitionStatus]:
    """Three partitions with the longest possible values."""
    serving = {
        "state": "SERVING",
        "lease_remaining_ms": 3000,
        "applied_sequence": 123_456,
        "head": "0123456789abcdef",
        "incarnation": 12,
        "recovery_path": "activation",
        "sealing": "platform",
        "secret_memory": "memfd_secret",
        "store_version": "3.5.16",
        "process_ids": {"node_agent": 1_234_567, "partition": 1_234_568, "store_member": 1_234_569},
    }
    unreachable = {
        **dict.fromkeys(serving),
        "state": "UNREACHABLE",
        "process_ids": {"node_agent": 1_234_567, "partition": None, "store_member": None},
    }
    return [
        PartitionStatus(0, **serving),
        PartitionStatus(1, **serving | {"state": "QUARANTINED"}),
        PartitionStatus(2, **unreachable),
    ]


def shown(width: int) -> list[str]:
    """Return the lines printed on a terminal of the given width."""
    output = io.StringIO()
    console = Console(file=output, width=width)
    console.print(table(rows(), console))
    return [line.rstrip() for line in output.getvalue().splitlines()]


@pytest.mark.parametrize(("incarnation", "starts"), [(1, 1), (7, 7), (2**20, 1), (3 * 2**20 + 4, 5)])
def test_starts_are_counted_from_the_last_replacement(incarnation: int, starts: int) -> None:
    output = io.StringIO()
    console = Console(file=output, width=200)
    console.print(table([PartitionStatus(0, incarnation=incarnation)], console))
    titles, cells = output.getvalue().splitlines()
    assert cells[titles.index("starts") :].split()[0] == str(starts)


def test_a_wide_terminal_shows_everything() -> None:
    lines = shown(200)
    assert len(lines) == 4
    assert all(title in lines[0] for title, _ in COLUMNS)
    assert "1234567 1234568 1234569" in lines[1]
    assert lines[3].split() == ["2", "unreachable", *["-"] * 8, "1234567", "-", "-"], "no None"


def status_rows(**of_two: Any) -> list[PartitionStatus]:
    """Return the status rows of a pool in which 0 and 1 serve and 2 has the given status, or none."""
    serving = {"state": enclave_pb2.PARTITION_STATE_SERVING, "fresh": True}
    statuses = [
        pool_pb2.GetPartitionStatusResponse(**serving, half_replaced=of_two.pop("half_replaced", ())),
        pool_pb2.GetPartitionStatusResponse(**serving),
        pool_pb2.GetPartitionStatusResponse(**of_two) if of_two else None,
    ]

    def partition_status(index: int) -> pool_pb2.GetPartitionStatusResponse:
        status = statuses[index]
        if status is None:
            raise PoolUnreachable("the partition could not be reached; nothing was sent")
        return status

    entries = [
        SimpleNamespace(
            index=index,
            is_here=True,
            process_ids={},
            node_agent_hardening=[],
            failures={},
            store_disk_lost=False,
        )
        for index in range(3)
    ]
    pool = SimpleNamespace(partition_status=partition_status)
    connection = SimpleNamespace(partitions=entries, data_directory="")
    return read_status_rows(cast("Pool", pool), cast("Connection", connection))


def test_an_unreachable_partition_has_null_fields() -> None:
    serving, _, silent = status_rows()
    assert serving.applied_sequence == 0
    assert silent.applied_sequence is None
    assert (silent.state, silent.reason) == ("UNREACHABLE", "it does not respond")


def test_a_crash_looping_process_is_named_with_its_log() -> None:
    """One exit may be a kill; after two in a row, the reason is in the log."""
    found = status_rows()
    found[0].failures = {"node_agent": 0, "partition": 1, "store_member": 4}
    (line,) = (each.message for each in diagnose(Observations(found)) if each.code == "PROCESS_FAILING")
    assert line.startswith(
        "partition 0: its store member does not stay up: ended 4 times in a row; nodes/0/logs/store.log"
    )


LOCKED = enclave_pb2.PARTITION_STATE_LOCKED
DRAINED = enclave_pb2.PARTITION_STATE_DRAINED
QUARANTINED = enclave_pb2.PARTITION_STATE_QUARANTINED


@pytest.mark.parametrize(
    ("of_two", "helps"),
    [
        ({"state": LOCKED, "state_cause": pool_pb2.STATE_CAUSE_DISK_IS_EMPTY}, True),
        ({"state": QUARANTINED}, True),
        ({"state": DRAINED, "half_replaced": [2]}, True),
        ({"half_replaced": [2]}, True),  # it is dead, the others know
        ({"state": LOCKED, "state_cause": pool_pb2.STATE_CAUSE_EVIDENCE_REFUSED}, False),
        ({"state": QUARANTINED, "fault_cause": pool_pb2.FAULT_CAUSE_STORE_ROLLED_BACK}, False),
        ({"state": QUARANTINED, "outvoted": [2]}, False),
        ({"state": DRAINED}, False),
        ({}, False),
    ],
)
def test_replace_is_suggested_only_when_nothing_else_helps(of_two: dict[str, Any], helps: bool) -> None:
    """Two others serve, so neither officers nor an impossible resume are suggested."""
    found = status_rows(**of_two)
    assert replaces_without_loss(found) is helps
    assert [row.half_replaced for row in found] == [False, False, "half_replaced" in of_two]
    found[0].state = "HEALING"
    assert not replaces_without_loss(found), "it would be refused"


def replaces_without_loss(found: list[PartitionStatus]) -> bool:
    steps = steps_of(diagnose(Observations(found)))
    replacement = ("mhsm-fabric", "replace", "2", "--yes")
    return any(step.command == replacement and not step.discards_data for step in steps)


@pytest.mark.parametrize("width", [24, 40, 60, 79, 80, 100, 120, 160])
def test_a_narrow_terminal_shows_whole_columns_and_says_how_many_are_missing(width: int) -> None:
    lines = shown(width)
    assert max(len(line) for line in lines) <= width
    titles = [title for title, _ in COLUMNS if title in lines[0]]
    assert titles == [title for title, _ in COLUMNS[: len(titles)]], "the first ones, in their order"
    assert "  ".join(titles).split() == lines[0].split(), "no title is cut"
    for line, state in zip(lines[1:4], ("serving", "quarantined", "unreachable"), strict=True):
        assert line.split()[1] == state
    if len(titles) < len(COLUMNS):
        assert lines[4].startswith(f"{len(COLUMNS) - len(titles)} columns")
        assert len(lines) == 5


def test_status_distinguishes_an_activation_in_progress_from_no_download() -> None:
    """Only one partition knows of the ceremony, so the status command annotates the other rows."""
    begun = security_domain_pb2.Ceremony(
        purpose=security_domain_pb2.CEREMONY_PURPOSE_ACTIVATION, required=3, accepted=2
    )
    shown = [
        PartitionStatus(0, state=state, reason="as it was")
        for state in ("PROVISIONED", "PROVISIONED", "HEALING")
    ]
    annotate_activation(shown, {}, recovers_disk=True)
    assert "recover its disk" in shown[0].reason
    annotate_activation(shown, {0: begun})
    waits = "the security domain is downloaded; waits for 1 more share"
    assert [row.reason for row in shown] == [waits, waits, "as it was"]
    begun.purpose = security_domain_pb2.CEREMONY_PURPOSE_RECOVERY
    annotate_activation(shown[2:], {0: begun})
    assert shown[2].reason == "as it was"


@pytest.mark.parametrize(
    ("why", "next_steps"),
    [({}, "mhsm security-domain download"), ({"cause": Cause.DOWNLOADED_OVER_REST.name}, "poll")],
)
def test_a_download_over_rest_is_polled_and_not_repeated(why: dict[str, str], next_steps: str) -> None:
    failure = failure_of(NotActivated("the pool is not active", **why))
    assert failure.next_steps.startswith(next_steps)
    assert failure.exit_code == 3
