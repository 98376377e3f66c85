"""Decides how the calls that address one partition avoid a partition that is out of service. Does no I/O.

A ceremony, a backup's snapshot and an audit log each exist on one partition, so their calls cannot fail over.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from hsm_pool import errors
from hsm_pool.client.errors import CallIndefinite, PoolUnreachable
from hsm_pool.errors import MHSMError
from mhsm.enclave.v1 import enclave_pb2
from mhsm.pool.v1 import pool_pb2

UNAVAILABLE_PARTITION: Final = "unavailable_partition"
"""The metadata key with the index of the partition that a call needed, if it is out of service."""
READY: Final = 0
"""The best result of :func:`rank`."""
_NO_RESPONSE: Final = (PoolUnreachable, CallIndefinite)
_OUT_OF_SERVICE: Final = (
    *_NO_RESPONSE,
    errors.AuditUnavailable,
    errors.NotFresh,
    errors.PartitionDrained,
    errors.PartitionQuarantined,
    errors.PartitionStarting,
)


def rank(status: pool_pb2.GetPartitionStatusResponse, *, disk_lost: bool) -> int:
    """Rank a partition as the place for a new ceremony or backup. Lower is better."""
    match status.state:
        case enclave_pb2.PARTITION_STATE_PROVISIONED:
            return READY
        # audit_failure also reports a missing cosignature, which does not stop a partition.
        case enclave_pb2.PARTITION_STATE_SERVING if (
            status.fresh and "cannot be written" not in status.audit_failure
        ):
            return READY
        case enclave_pb2.PARTITION_STATE_SERVING if status.fresh:
            return 1
        case enclave_pb2.PARTITION_STATE_SERVING:
            return 2
        # An unlock at a partition that has lost its disk would only quarantine that partition.
        case enclave_pb2.PARTITION_STATE_LOCKED if not disk_lost:
            return 3
        case _:
            return 4


def name_partition(error: MHSMError, index: int) -> None:
    """Add the partition's index to an error that says that the partition is out of service."""
    if isinstance(error, _OUT_OF_SERVICE):
        error.metadata[UNAVAILABLE_PARTITION] = str(index)


class Outages:
    """Collects the partitions that a read of several partitions has to skip."""

    def __init__(self, partitions: Iterable[int]) -> None:
        self._partitions = list(partitions)
        self.errors: dict[int, MHSMError] = {}

    @property
    def available(self) -> list[int]:
        """The partitions that have not failed so far."""
        return [index for index in self._partitions if index not in self.errors]

    @contextmanager
    def tolerate(self, index: int) -> Iterator[None]:
        """Record and suppress an error that says that partition ``index`` is out of service.

        Raises:
            MHSMError: The error has another cause, or no partition is left.
        """
        try:
            yield
        except (*_OUT_OF_SERVICE, errors.PoolLocked) as error:
            self.errors[index] = error
            if not self.available:
                # A response explains the pool's state better than a failed connection does.
                raise min(self.errors.values(), key=lambda each: isinstance(each, _NO_RESPONSE)) from None
