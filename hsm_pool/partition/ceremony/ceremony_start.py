"""Starts a ceremony's child process, and detects if Python was reinstalled since the partition started.

A partition keeps running when Python or its virtual environment is reinstalled, but its Landlock sandbox then
prevents it from starting child processes from the new files. Restarting the partition fixes that.

A partition that does not hold the pool's keys restarts itself. A partition that holds the keys does not,
because its memory may contain one of the last copies of those keys. The operator must restart it through the
fabric controller, which first checks that two other partitions are serving.
"""

from __future__ import annotations

import os
import signal
from typing import Final, NoReturn

import structlog

from hsm_pool.common.process.threads import NO_THREAD
from hsm_pool.errors import CeremonyState, Overloaded, PartitionStarting
from hsm_pool.partition.ceremony.parent import CeremonyChild
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.sandbox import confinement
from mhsm.ceremony.v1 import ceremony_pb2

_log = structlog.get_logger()
_REPLACED: Final = "this partition's Python environment was reinstalled"


def start_child(
    partition: Partition, request: ceremony_pb2.CeremonyRequest
) -> tuple[CeremonyChild, ceremony_pb2.BeginResult]:
    """Start a ceremony's child process, send it ``request``, and return the child and its response.

    The caller must close the child after use.

    Raises:
        PartitionStarting: The environment was reinstalled, and the partition is restarting itself.
        CeremonyState: The environment was reinstalled and an operator must restart the partition, or the
            child died.
        MHSMError: The child rejected the command.
    """
    child = None
    try:
        child = CeremonyChild()
        return child, child.ask(request).begin
    except BaseException as error:
        if child:
            child.close()
        if isinstance(error, BlockingIOError):  # fork(2) reached a limit on tasks
            raise Overloaded(NO_THREAD) from None
        never_started = isinstance(error, OSError | CeremonyState) and not (child and child.responded)
        if never_started and (replaced := confinement.replaced()):
            _log.warning(
                "cannot start a ceremony child",
                reason=_REPLACED,
                replaced=[str(path) for path in replaced[:3]],
            )
            _require_restart(partition)
        raise


def _require_restart(partition: Partition) -> NoReturn:
    if partition.holding_keys():
        # It may be one of the last key holders. A controller restart checks that two others are serving.
        raise CeremonyState(
            f"{_REPLACED}: restart the partition first (mhsm-fabric restart {partition.settings.index})"
        )
    # Shut down gracefully: the servers wait for this response, then the node agent starts a new process.
    os.kill(os.getpid(), signal.SIGTERM)
    raise PartitionStarting(f"{_REPLACED}: the partition is restarting; try again")
