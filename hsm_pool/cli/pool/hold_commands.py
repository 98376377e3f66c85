"""mhsm fault hold and release: keep a part of a pool dead, paused, drained or isolated."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from hsm_pool.cli.common.exit_codes import LOCKED, UNREACHABLE, Failure, fail
from hsm_pool.cli.common.options import directory_options
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.request_filters import request_filters
from hsm_pool.common import held_faults
from hsm_pool.common.held_faults import Hold
from hsm_pool.limits import PARTITIONS, START_SECONDS_MAX

_PARTITION = click.IntRange(0, PARTITIONS - 1)


def _parse_partitions(
    context: click.Context, parameter: click.Parameter, values: tuple[Any, ...]
) -> tuple[int | str, ...]:
    try:
        return tuple(
            value if value in {"next-request", "last-used"} else _PARTITION.convert(value, parameter, context)
            for value in values
        )
    except click.BadParameter:
        raise click.BadParameter("it must be 0, 1, 2, next-request or last-used") from None


def _parse_released_partition(
    context: click.Context, parameter: click.Parameter, value: Any
) -> int | str | None:
    if value is None:
        return None
    if value == "next-request":
        return "next-request"
    return int(_PARTITION.convert(value, parameter, context))


@click.command()
@click.argument("fault")
@click.option(
    "--partition",
    "partitions",
    callback=_parse_partitions,
    metavar="N|next-request|last-used",
    multiple=True,
    help="Partition to affect; twice for kill-two-partitions. next-request is the one that receives the next "
    "request of a client, while that request is in flight. last-used is the one that served the most recent "
    "request. By default, the first on this machine.",
)
@request_filters
@click.option(
    "--wait-for-lease-end",
    is_flag=True,
    help="With isolate-partition, return only when the partition has stopped serving.",
)
@directory_options
def hold(
    fault: str,
    partitions: tuple[int | str, ...],
    operations: tuple[str, ...],
    vault: str,
    name: str,
    skip: int,
    wait_for_lease_end: bool,
    data_dir: Path,
    as_json: bool,
) -> None:
    """Keep a process dead or paused, or a partition drained or isolated.

    FAULT is a kill, pause or drain fault of "mhsm chaos --list", or isolate-partition, which needs a pool
    created with --testing. The command returns when it has observed the effect. The fault lasts until
    "mhsm fault release" or "mhsm down", and "mhsm status" shows it.

    With --partition next-request, which needs --testing too, the command returns at once, and the fault
    begins with the next request. --operation, --vault, --name and --skip select that request.
    """
    from hsm_pool.client.builders.testing_calls import FaultFields
    from hsm_pool.tools.chaos import holding
    from hsm_pool.tools.chaos.faults import find_holdable, holds
    from hsm_pool.tools.chaos.under_test import PoolUnderTest

    filters = FaultFields(operations=operations, vault=vault, name=name, skip=skip)
    with _usage_errors():
        found = find_holdable(fault)
        holds.check_partitions(found, partitions)
        holds.check_filters(partitions, filters)
        if wait_for_lease_end:
            holds.check_lease_wait(found)
    pool = PoolUnderTest(data_dir.absolute())
    with _pool_errors():
        held = holds.prepare(pool, found, partitions)
        with _usage_errors():
            holding.begin(pool, held, filters, wait_for_lease_end=wait_for_lease_end)
    report(_document(held), as_json=as_json, text=f"holding {held}", next_steps="mhsm fault release")


@click.command()
@click.argument("fault", required=False)
@click.option(
    "--partition",
    callback=_parse_released_partition,
    metavar="N|next-request",
    help="Release only the faults at this partition, or those that were held at next-request.",
)
@click.option(
    "--timeout",
    type=click.IntRange(0, START_SECONDS_MAX),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the pool to recover. With 0, its health is not checked.",
)
@click.option(
    "--fail-on-miss/--no-fail-on-miss",
    default=None,
    help="After the release, exit with 1 if the clients seem to have missed a fault, a fault had ended "
    "early, or none was held. By default, only a fault at next-request that no request met is an error.",
)
@directory_options
def release(
    fault: str | None,
    partition: int | str | None,
    timeout: int,
    fail_on_miss: bool | None,
    data_dir: Path,
    as_json: bool,
) -> None:
    """Release all faults that are held on this machine, or those named FAULT.

    The command names the request that met a fault at next-request, and reports each fault that the clients
    may have missed. It then waits for everything that the remaining faults do not keep down. If none remains
    and the pool does not recover, the command says what it needs, and exits with 3 if it is locked or not
    activated, and otherwise with 5.
    """
    from hsm_pool.client.connection import load_running
    from hsm_pool.tools.chaos import misses
    from hsm_pool.tools.chaos.faults import find_holdable, holds
    from hsm_pool.tools.chaos.partial_recovery import await_partial_recovery
    from hsm_pool.tools.chaos.under_test import PoolUnderTest

    def is_selected(each: Hold) -> bool:
        is_at_partition = (
            each.is_at_request if partition == holds.NEXT_REQUEST else partition in {None, *each.nodes}
        )
        return fault in {None, each.fault} and is_at_partition

    if fault is not None:
        with _usage_errors():
            find_holdable(fault)
    pool = PoolUnderTest(data_dir.absolute())
    with _pool_errors():
        selected = [
            holds.settled(pool, each) for each in held_faults.read(pool.directory) if is_selected(each)
        ]
        missed = {each.id: miss for each in selected if (miss := misses.find(pool, each))}
        lasted = holds.end(pool, is_selected)
        if not any(entry.is_here for entry in load_running(pool.directory).partitions):
            fail("a fault must be released on the machine that holds it", "mhsm status")
        remaining = held_faults.read(pool.directory)
        lines = [f"released {each}{'' if lasted[each] else ', which had ended early'}" for each in lasted]
        outcome = "; ".join(lines) or "no fault was released"
        lines = lines or [outcome]
        lines += (f"{each.request} met {each}" for each in selected if each.request)
        lines += (miss.message for miss in missed.values())
        if timeout and not remaining:
            _await_recovery(pool.directory, timeout, outcome)
            lines.append("the pool is healthy")
        elif timeout and lasted and (pending := await_partial_recovery(pool, timeout)):
            lines.append(f"not recovered while other faults remain: {', '.join(pending)}")
    lines += (f"still holding {each}" for each in remaining)
    if fail_on_miss and not all(lasted.values()):
        raise Failure("; ".join(lines), reason="FAULT_ENDED_EARLY", definite=False)
    if fail_on_miss and not lasted:
        lines.append("--fail-on-miss requires a fault to release")
    if (fail_on_miss and not lasted) or any(miss.fails(fail_on_miss) for miss in missed.values()):
        raise Failure("; ".join(lines), reason="FAULT_MISSED", definite=not lasted)
    released = {each.id: _document(each) | {"ended_early": not lasted[each]} for each in lasted}
    for hold_id in missed.keys() & released.keys():
        released[hold_id]["miss"] = missed[hold_id].kind
    document = {"released": list(released.values()), "held": [_document(each) for each in remaining]}
    report(document, as_json=as_json, text=lines)


def _await_recovery(directory: Path, seconds: int, outcome: str) -> None:
    from hsm_pool.cli.pool import advice, status_command
    from hsm_pool.tools.chaos.recovery import NotRecovered, await_recovery
    from hsm_pool.tools.chaos.under_test import PoolUnderTest

    pool = PoolUnderTest(directory)
    try:
        await_recovery(pool, seconds)
    except NotRecovered as error:
        is_locked = status_command.exit_code(error.report.observed) == LOCKED
        failure = Failure(
            f"{outcome}, but the pool is not healthy",
            exit_code=LOCKED if is_locked else UNREACHABLE,
            reason="NOT_RECOVERED",
            definite=False,
        )
        failure.details = tuple(error.problems)
        failure.next_steps = advice.next_steps(pool.connection, error.report)
        raise failure from None


@contextmanager
def _usage_errors() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise click.UsageError(str(error)) from None


@contextmanager
def _pool_errors() -> Iterator[None]:
    from hsm_pool.cli.common.failures import failure_of
    from hsm_pool.client.connection import NoConnection
    from hsm_pool.errors import MHSMError
    from hsm_pool.tools.chaos.faults.holds import HoldFailed

    try:
        yield
    except HoldFailed as error:
        fail(str(error), "mhsm status", reason=error.reason)
    except (NoConnection, MHSMError, OSError) as error:
        raise failure_of(error) from None


def _document(held: Hold) -> dict[str, Any]:
    document: dict[str, Any] = {"fault": held.fault, "partitions": list(held.nodes)}
    if held.is_at_request:
        document["request"] = held.request or None
    return document
