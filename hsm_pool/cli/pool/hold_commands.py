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
from hsm_pool.common import held_faults
from hsm_pool.common.held_faults import Hold
from hsm_pool.limits import PARTITIONS, START_SECONDS_MAX

_PARTITION = click.IntRange(0, PARTITIONS - 1)


@click.command()
@click.argument("fault")
@click.option(
    "--partition",
    "partitions",
    type=_PARTITION,
    metavar="N",
    multiple=True,
    help="Partition to affect; twice for kill-two-partitions. By default, the first on this machine.",
)
@directory_options
def hold(fault: str, partitions: tuple[int, ...], data_dir: Path, as_json: bool) -> None:
    """Keep a process dead or paused, or a partition drained or isolated.

    FAULT is a kill, pause or drain fault of "mhsm chaos --list", or isolate-partition, which needs a pool
    created with --testing. The command returns when it has observed the effect. The fault lasts until
    "mhsm fault release" or "mhsm down", and "mhsm status" shows it.
    """
    from hsm_pool.tools.chaos.faults import find_holdable, holds
    from hsm_pool.tools.chaos.under_test import PoolUnderTest

    with _usage_errors():
        found = find_holdable(fault)
        holds.check_partitions(found, partitions)
    pool = PoolUnderTest(data_dir.absolute())
    with _pool_errors():
        held = holds.prepare(pool, found, partitions)
        holds.begin(pool, held)
    report(_document(held), as_json=as_json, text=f"holding {held}", next_steps="mhsm fault release")


@click.command()
@click.argument("fault", required=False)
@click.option("--partition", type=_PARTITION, metavar="N", help="Release only the faults at this partition.")
@click.option(
    "--timeout",
    type=click.IntRange(0, START_SECONDS_MAX),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for a healthy pool. With 0, its health is not checked.",
)
@directory_options
def release(fault: str | None, partition: int | None, timeout: int, data_dir: Path, as_json: bool) -> None:
    """Release all faults that are held on this machine, or those named FAULT.

    If none remains, the command waits until the pool is healthy. If the pool does not recover, the command
    says what it needs, and exits with 3 if it is locked or not activated, and otherwise with 5.
    """
    from hsm_pool.client.connection import load_running
    from hsm_pool.tools.chaos.faults import find_holdable, holds
    from hsm_pool.tools.chaos.under_test import PoolUnderTest

    if fault is not None:
        with _usage_errors():
            find_holdable(fault)
    pool = PoolUnderTest(data_dir.absolute())
    with _pool_errors():
        lasted = holds.end(
            pool, lambda each: fault in {None, each.fault} and partition in {None, *each.nodes}
        )
        if not any(entry.is_here for entry in load_running(pool.directory).partitions):
            fail("a fault must be released on the machine that holds it", "mhsm status")
        remaining = held_faults.read(pool.directory)
        lines = [f"released {each}{'' if lasted[each] else ', which had ended early'}" for each in lasted]
        lines = lines or ["no fault was released"]
        if timeout and not remaining:
            _await_recovery(pool.directory, timeout, "; ".join(lines))
            lines.append("the pool is healthy")
    document = {
        "released": [_document(each) | {"ended_early": not lasted[each]} for each in lasted],
        "held": [_document(each) for each in remaining],
    }
    report(document, as_json=as_json, text=[*lines, *(f"still holding {each}" for each in remaining)])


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
    return {"fault": held.fault, "partitions": list(held.nodes)}
