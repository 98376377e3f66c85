"""Restricts test-only operations, such as reset, to pools that were created with ``--testing``."""

from __future__ import annotations

from hsm_pool.errors import NotTestingPool, VersionsDiffer
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.store import record_levels


def require_testing_pool(partition: Partition) -> None:
    """Check that the pool was created with ``--testing``, which enables test-only operations such as reset.

    Editing the settings file is not enough to enable these operations. When the pool is activated, the
    ``testing`` setting is copied into the pool's record in etcd, and it must be true in both places. The etcd
    record is encrypted and protected against tampering, and no command changes this field.

    Raises:
        NotTestingPool: The pool was not created with ``--testing``.
        VersionsDiffer: A partition runs an older version.
    """
    replica = partition.serving().replica
    if not (partition.settings.testing and replica.snapshot.state.pool().testing):
        raise NotTestingPool("test controls require a pool that was created with mhsm up --testing")
    if replica.record_level() < record_levels.TEST_CONTROLS:
        raise VersionsDiffer(
            "a partition runs a version that does not support test controls: upgrade it first"
        )
