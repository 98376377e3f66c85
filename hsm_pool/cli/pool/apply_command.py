"""mhsm apply: create the objects that a seed file declares. ``mhsm up --seed-file`` also uses this module."""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import click

from hsm_pool.cli.common.exit_codes import Failure, fail
from hsm_pool.cli.common.options import (
    EXISTING_FILE,
    directory_options,
    timeout_option,
)
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.plain_table import align
from hsm_pool.cli.common.runner import failure_of
from hsm_pool.cli.common.terminal import echo, warn
from hsm_pool.client.connection import load_running
from hsm_pool.data_directory import pool_files
from hsm_pool.errors import MHSMError
from hsm_pool.tools.harness.interruption import interruptible

if TYPE_CHECKING:
    from hsm_pool.client.connection import Connection
    from hsm_pool.seed.model import Applied, Baseline, Seed

_CLOCK_IN_BASELINE = (
    "warning: the clock is ahead of real time, and mhsm reset may now return to this offset (mhsm help reset)"
)
_SCREEN_ROWS = 40
"""A list of changes that is longer than this scrolls the summary off the screen."""


def _is_clock_ahead(connection: Connection) -> bool:
    from hsm_pool.client import calls
    from hsm_pool.client.pool import Pool  # slow: it imports grpc

    with Pool(connection, "administrator") as pool:
        return pool.call(calls.partition_status()).testing and pool.get_clock().offset_seconds > 0


def load_seed(file: Path) -> Seed:
    """Read and validate a seed file, and print its warnings. Exit if it is invalid."""
    from hsm_pool.seed import InvalidSeed, schema

    try:
        loaded = schema.load(file)
    except InvalidSeed as error:
        failure = Failure(f"{error}; nothing was written", error.remedy or "mhsm help seed-file")
        failure.details = tuple(getattr(error, "__notes__", ()))
        raise failure from None
    for message in loaded.warnings:
        warn(message)
    return loaded


def _apply(
    target: Path | Connection,
    loaded: Seed,
    baseline: Baseline,
    *,
    as_json: bool,
    timeout_seconds: float | None = None,
) -> Applied:
    """Apply a seed with a progress bar. Exit if the pool rejects a request or cannot be reached."""
    from hsm_pool import seed
    from hsm_pool.cli.common.progress import progress_bars

    with progress_bars(as_json=as_json) as bars:
        try:
            applied = seed.apply(
                target,
                loaded,
                baseline=baseline,
                progress=lambda done, total: bars("objects", done, total),
                timeout_seconds=timeout_seconds,
            )
        except MHSMError as error:
            failure = failure_of(error)
            failure.next_steps += "\napplying the file again continues where this attempt stopped"
            raise failure from None
    for message in applied.warnings:
        warn(message)
    return applied


def _summary(applied: Applied) -> str:
    """Return a line such as "2 created, 0 updated, 5 unchanged"."""
    counts = Counter(change.action for change in applied.changes)
    return f"{counts['created']} created, {counts['updated']} updated, {counts['unchanged']} unchanged"


def seed_for_start(
    source: Path | Seed | None, directory: Path, *, activate: bool, azure_policy: str | None = None
) -> Seed | None:
    """Read and validate the --seed-file and --azure-policy of ``mhsm up``. Return None without either.

    This runs before the pool is created or started, so that an invalid file is reported first.
    """
    if source is None and azure_policy is None:
        return None
    if not activate and not pool_files.is_pool(directory):
        option = "--seed-file" if source else "--azure-policy"
        fail(f"{option} needs an active pool", "add --activate, or run mhsm apply after the activation")
    from hsm_pool.seed import schema

    loaded = load_seed(source) if isinstance(source, Path) else source
    return schema.with_policy_preset(loaded, azure_policy) if azure_policy else loaded


def remove_leftover_exclusions(connection: Connection) -> None:
    """Undo what an interrupted seed of release 1.1 did to the policy assignments, or print a warning."""
    if not Path(connection.data_directory, pool_files.SEED_EXCLUSIONS).exists():
        return
    from hsm_pool.seed import policies  # slow to import

    try:
        policies.remove_leftover_exclusions(connection)
    except OSError as error:
        warn(f"an interrupted seed's vaults are still excluded from Azure Policy: {error}")


def apply_at_start(connection: Connection, loaded: Seed, *, as_json: bool) -> None:
    """Create or update the objects that are declared in the file given to ``mhsm up --seed-file``.

    A pool that was created with --testing also saves the result as its baseline, which is the state that
    ``mhsm reset`` restores. There is one exception: if a test has advanced the pool's clock and the seed file
    changes nothing, the old baseline is kept, so that a reset still undoes the clock change.
    """
    from hsm_pool.client import calls
    from hsm_pool.client.pool import Pool

    # Faults survive a restart. One that failed the seed would stop a foreground pool at every start.
    with Pool(connection, "administrator") as administrator:
        if administrator.call(calls.partition_status()).active_faults:
            administrator.clear_faults()
            if not as_json:
                echo("seed: removed the injected faults", err=True)
    # So does the clock. Its offset would become part of the baseline, with the versions that it has rotated.
    is_ahead = _is_clock_ahead(connection)
    applied = _apply(connection, loaded, "keep" if is_ahead else "replace", as_json=as_json)
    if is_ahead and applied.changed:
        _apply(connection, loaded, "replace", as_json=as_json)
        echo(_CLOCK_IN_BASELINE, err=True)
    elif is_ahead:
        echo("seed: the clock is ahead of real time, so the baseline was left unchanged", err=True)
    if not as_json:
        echo(f"seed: {_summary(applied)}", err=True)


@click.command("apply")
@click.argument("file", type=EXISTING_FILE)
@click.option("--check", is_flag=True, help="Only validate the file; no pool is needed.")
@click.option(
    "--baseline",
    type=click.Choice(["extend", "replace", "keep"]),
    default="extend",
    show_default=True,
    help="For a --testing pool, how this file changes the state that mhsm reset restores: it is "
    "added to the earlier seed files, replaces them, or leaves that state unchanged.",
)
@click.option("--summary", is_flag=True, help="Print the totals without a line for each changed object.")
@timeout_option
@directory_options
def apply(
    file: Path,
    check: bool,
    baseline: Baseline,
    summary: bool,
    timeout: float | None,
    data_dir: Path,
    as_json: bool,
) -> None:
    """Create the vaults, secrets, keys, certificates and role assignments that a YAML or JSON file lists.

    The whole file is validated first. Applying it again changes nothing. See mhsm help seed.
    """
    loaded = load_seed(file)
    if check:
        report({"valid": True}, as_json=as_json, text=f"{file} is valid")
        return
    with interruptible():
        remove_leftover_exclusions(load_running(data_dir))
        applied = _apply(data_dir, loaded, baseline, as_json=as_json, timeout_seconds=timeout)
    # The offset is saved with each vault, object and role assignment, so a seed without any saves none.
    if baseline != "keep" and applied.changes and _is_clock_ahead(load_running(data_dir)):
        echo(_CLOCK_IN_BASELINE, err=True)
    rows = [
        (f"  {item.action}", item.kind, item.name)
        for item in applied.changes
        if item.action != "unchanged" and not summary
    ]
    report(
        {
            "changed": applied.changed,
            "changes": [asdict(change) for change in applied.changes],
            "principals": dict(applied.principals),
            **({"outputs": applied.outputs} if applied.outputs else {}),
        },
        as_json=as_json,
        text=[
            f"applied {file}: {_summary(applied)}",
            *(align(rows) if rows else []),
            *(f"  principal {name} is {value}" for name, value in applied.principals.items()),
        ],
    )
    if len(rows) > _SCREEN_ROWS and not as_json:
        echo(f"hint: {_summary(applied)}; --summary prints the totals without this list", err=True)
