"""mhsm fault: inject errors, latency and connection resets into the requests of a testing pool."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal

import click

from hsm_pool.cli.common.lazy import Deferred, LazyGroup
from hsm_pool.cli.common.options import CommonOptions, as_administrator, request_id_option
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.common.request_filters import request_filters
from hsm_pool.cli.common.suggestions import with_pool_options
from hsm_pool.cli.common.terminal import echo
from hsm_pool.common import durations, held_faults
from hsm_pool.errors import MHSMError, VaultNotFound

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool
    from mhsm.testing.v1 import testing_pb2

_RESETS = (None, "before", "after")
"""Names of the values of mhsm.testing.v1.ConnectionReset."""


@click.group(
    "fault",
    cls=LazyGroup,
    sections={
        "Requests": ["add list clear"],
        "Processes": [
            Deferred(
                "hold",
                ".pool.hold_commands:hold",
                "Keep a process dead or paused, or a partition drained or isolated.",
            ),
            Deferred(
                "release", ".pool.hold_commands:release", "Release held faults, and wait for a healthy pool."
            ),
        ],
    },
)
def fault_group() -> None:
    """Inject errors into requests, or hold a fault of the pool's processes.

    The commands add, list and clear concern requests, and require a pool created with --testing.
    """


@fault_group.command("add")
@click.option(
    "--status",
    type=click.Choice(["401", "403", "429", "500", "502", "503", "504"]),
    help="HTTP status to send.",
)
@click.option("--retry-after", type=click.IntRange(1), metavar="SECONDS", help="Retry-After header to send.")
@click.option("--latency", metavar="DURATION", help="Delay before the request runs, such as 250ms or 2s.")
@click.option(
    "--response-latency", metavar="DURATION", help="Delay after the request has run, before its response."
)
@click.option(
    "--connection-reset",
    type=click.Choice(["before", "after"]),
    help="Reset the connection before the request runs, or after its change is committed.",
)
@click.option(
    "--count",
    type=click.IntRange(1),
    metavar="N",
    help="Number of requests to affect. By default there is no limit.",
)
@click.option(
    "--rate",
    type=click.FloatRange(0, 1, min_open=True),
    metavar="FRACTION",
    help="Fraction of the matching requests to affect.",
)
@click.option(
    "--seed",
    type=click.IntRange(0),
    default=0,
    metavar="N",
    help="Random seed that decides which requests --rate selects.",
)
@request_filters
@request_id_option
@as_administrator
def add(
    status: str | None,
    retry_after: int | None,
    latency: str | None,
    response_latency: str | None,
    connection_reset: Literal["before", "after"] | None,
    count: int | None,
    rate: float | None,
    seed: int,
    operations: tuple[str, ...],
    request_id: str,
    vault: str,
    name: str,
    skip: int,
    common: CommonOptions,
) -> None:
    """Add a fault to inject into requests. If several faults select a request, only the oldest applies."""
    with common.connect() as pool:
        # Checked first, because the new fault could select this request.
        is_missing = bool(vault) and _is_missing(pool, vault)
        fault = pool.add_fault(
            status=int(status or 0),
            retry_after_seconds=retry_after or 0,
            latency=latency,
            response_latency=response_latency,
            connection_reset=connection_reset,
            count=count,
            rate=rate,
            seed=seed,
            operations=operations,
            vault=vault,
            name=name,
            skip=skip,
            request_id=request_id,
        )
    if is_missing:
        echo(f"mhsm: warning: vault {fault.vault} does not exist; the fault applies once it does", err=True)
    text = f"added fault {fault.id}: {describe_effect(fault)}"
    common.report(_document(fault), text=text, next_steps="mhsm fault list")


@fault_group.command("list")
@as_administrator
def list_(common: CommonOptions) -> None:
    """List the faults, and how many requests each has affected."""
    for hold in held_faults.read(common.data_dir):
        echo(f"holding {hold}, until {with_pool_options('mhsm fault release')}", err=True)
    with common.connect() as pool:
        faults = pool.list_faults()
    if not faults:
        common.report({"faults": []}, text="no faults", next_steps="mhsm fault add --help")
        return
    titles = ("id", "effect", "operations", "vault", "rate", "injected")
    rows = [_row(fault) for fault in faults]
    common.report_table({"faults": [_document(fault) for fault in faults]}, titles, rows)


@fault_group.command("clear")
@click.argument("fault_id", metavar="[ID]", type=click.IntRange(1), required=False)
@request_id_option
@as_administrator
def clear(fault_id: int | None, request_id: str, common: CommonOptions) -> None:
    """Remove all faults, or the one with this ID."""
    with common.connect() as pool:
        removed = pool.clear_faults(fault_id, request_id)
    text = f"removed {format_count(len(removed), 'fault')}"
    document = {"faults": [_document(fault) for fault in removed]}
    common.report(document, text=text)


def describe_effect(fault: testing_pb2.Fault) -> str:
    parts = (
        fault.latency_ms and f"latency {durations.format_ms(fault.latency_ms)}",
        fault.response_latency_ms and f"response latency {durations.format_ms(fault.response_latency_ms)}",
        fault.status and f"status {fault.status}",
        fault.retry_after_seconds and f"Retry-After {fault.retry_after_seconds}",
        fault.connection_reset and f"connection reset {_RESETS[fault.connection_reset]} the commit",
        fault.failover and "failover (read-only)",
        fault.name and f"only for {fault.name}",
        fault.skip and f"after {format_count(fault.skip, 'request')}",
    )
    return ", ".join(str(part) for part in parts if part)


def _is_missing(pool: Pool, vault: str) -> bool:
    """Return whether a vault is absent or soft-deleted. It is False if the caller may not find that out."""
    try:
        return pool.get_vault(vault).HasField("deleted_time")
    except MHSMError as error:
        return isinstance(error, VaultNotFound)


def _row(fault: testing_pb2.Fault) -> list[str]:
    if fault.failover:
        return [str(fault.id), describe_effect(fault), "-", fault.vault, "-", "-"]
    return [
        str(fault.id),
        describe_effect(fault),
        ", ".join(fault.operations) or "any",
        fault.vault or "any",
        f"{fault.rate:g} (seed {fault.seed})" if fault.rate else "1",
        f"{fault.injected} of {fault.count}" if fault.count else str(fault.injected),
    ]


def _document(fault: testing_pb2.Fault) -> dict[str, Any]:
    return {
        "id": fault.id,
        "status": fault.status or None,
        "retry_after_seconds": fault.retry_after_seconds or None,
        "latency_ms": fault.latency_ms,
        "response_latency_ms": fault.response_latency_ms,
        "connection_reset": _RESETS[fault.connection_reset],
        "count": fault.count or None,
        "rate": fault.rate or None,
        "seed": fault.seed,
        "operations": list(fault.operations),
        "vault": fault.vault or None,
        "matched": fault.matched,
        "injected": fault.injected,
        "failover": fault.failover,
        "skip": fault.skip,
        "name": fault.name or None,
    }
