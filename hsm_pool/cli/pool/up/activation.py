"""``mhsm up --activate``: activates or unlocks a started pool with generated officers."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from hsm_pool.cli.common import inactive_pool
from hsm_pool.cli.common.exit_codes import FAILED, LOCKED, UNREACHABLE, fail
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.pool.up import recover_from
from hsm_pool.cli.pool.up.start_probes import state_name
from hsm_pool.cli.pool.up.start_readiness import Started
from hsm_pool.cli.pool.up.up_report import unlock_steps
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.pool import Pool
from hsm_pool.data_directory import pool_files
from hsm_pool.errors import MHSMError
from hsm_pool.tools.development import development_officers
from hsm_pool.tools.development.new_officers import NewOfficers
from security_domain.errors import InvalidShare


def activate_or_unlock(
    directory: Path,
    started: Started,
    generated: NewOfficers | None,
    await_all: Callable[[], Started],
    *,
    as_json: bool,
) -> Started:
    """Run the ceremony that the pool needs, if any, and return the start's result after it.

    An activation needs only one partition, so ``started`` may lack the others, for which ``await_all`` waits.
    ``generated`` has the officers' keys if the caller has already begun to generate them.
    """
    is_new = set(started.states) == {"PROVISIONED"}
    if not is_new and "LOCKED" not in started.states:
        return started
    if not is_new and not development_officers.has_domain(directory):
        fail("the pool is locked, and was not activated with --activate", unlock_steps(directory), LOCKED)
    if is_new and pool_files.recovers_disk(directory):
        fail(recover_from.NEEDS_OFFICERS, inactive_pool.UPLOAD_FOR_DISK, LOCKED)
    if not as_json:
        echo(f"{'activating' if is_new else 'unlocking'} the pool with generated officers", err=True)
    results = [started]
    try:
        if is_new:
            states = development_officers.activate(directory, generated, lambda: results.append(await_all()))
        else:
            states = development_officers.unlock(directory, started.failed_node)
    except InvalidShare:
        _cancel_unlock(directory)
        fail(
            "the pool is locked, and --activate cannot unlock it: the generated officers were replaced",
            f"its current officers must unlock it\n{unlock_steps(directory)}",
            LOCKED,
        )
    except MHSMError as error:
        fail(error.message, "mhsm status", UNREACHABLE if isinstance(error, PoolUnreachable) else FAILED)
    if is_new:
        keys = directory / development_officers.DIRECTORY
        echo(f"anyone who can read {keys} can unlock the pool: do not store important keys in it", err=True)
    names = tuple(map(state_name, states))  # a partition is reported as serving only once it has a lease
    return replace(results[-1], states=names, serves="SERVING" in names)


def _cancel_unlock(directory: Path) -> None:
    """The officers could not start their own ceremony beside the one that this command began."""
    with suppress(MHSMError), Pool.connect(directory, "administrator") as pool:
        if ceremony := pool.get_ceremony():
            pool.cancel_ceremony(ceremony.partition_index, ceremony.attempt_id)
