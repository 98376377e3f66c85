"""mhsm up --activate: activates or unlocks a started pool, using officer keys generated for that pool."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from hsm_pool.cli.common.exit_codes import FAILED, LOCKED, UNREACHABLE, fail
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.pool import up_report
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.errors import MHSMError
from hsm_pool.limits import PARTITIONS
from hsm_pool.tools import development_officers
from mhsm.enclave.v1 import enclave_pb2

if TYPE_CHECKING:
    from hsm_pool.tools.new_officers import NewOfficers
    from mhsm.enclave.v1.enclave_pb2 import PartitionState


def serve_with_own_officers(
    directory: Path,
    states: list[PartitionState.ValueType],
    generated: NewOfficers | None,
    await_all: Callable[[], list[PartitionState.ValueType]],
    *,
    as_json: bool,
) -> list[PartitionState.ValueType]:
    """Activate or unlock the pool with generated officer keys, and return the partitions' new states.

    Args:
        directory: The pool's data directory.
        states: The current state of each partition. It may hold only the state of partition 0 if the others
            are still starting.
        generated: The officer keys for a new pool, if the caller has already started generating them.
            Otherwise None.
        await_all: A function that waits until all partitions have started, and returns their states.
        as_json: If true, progress messages are not printed.
    """
    if len(states) < PARTITIONS and states != [enclave_pb2.PARTITION_STATE_PROVISIONED]:
        states = await_all()
    is_new = set(states) == {enclave_pb2.PARTITION_STATE_PROVISIONED}
    if not is_new and enclave_pb2.PARTITION_STATE_LOCKED not in states:
        return states
    if not is_new and not development_officers.has_domain(directory):
        fail("the pool is locked, and was not activated with --activate", up_report.UNLOCK, LOCKED)
    if not as_json:
        echo(f"{'activating' if is_new else 'unlocking'} the pool with generated officers", err=True)
    try:
        if is_new:
            states = development_officers.activate(directory, generated, await_all)
        else:
            states = development_officers.unlock(directory)
    except MHSMError as error:
        fail(error.message, "mhsm status", UNREACHABLE if isinstance(error, PoolUnreachable) else FAILED)
    if is_new:
        keys = directory / development_officers.DIRECTORY
        echo(f"anyone who can read {keys} can unlock the pool: do not store important keys in it", err=True)
    return states
