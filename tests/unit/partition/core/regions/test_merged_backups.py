"""Another pool with the highest limits accepts a backup in which two regions merged to more than those."""

from __future__ import annotations

import pytest

from hsm_pool import limits
from hsm_pool.errors import LimitExceeded
from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.commands import RestoreObject
from hsm_pool.partition.core.model import POOL, PoolRecord
from hsm_pool.partition.core.objects import pool_limits
from hsm_pool.partition.core.state import State
from tests.unit.partition.core.regions.pair import new_pair, synchronize

HIGHEST = State(
    [(POOL, PoolRecord(keys_max=limits.KEYS_MAX, versions_per_key_max=limits.VERSIONS_PER_KEY_MAX))]
)
LOWERED = State([(POOL, PoolRecord(keys_max=3, versions_per_key_max=3))])


def test_only_a_lowered_key_limit_rejects_the_backup():
    pool_limits.check_restored(HIGHEST, 2 * limits.KEYS_MAX)
    with pytest.raises(LimitExceeded):
        pool_limits.check_restored(LOWERED, 4)


@pytest.mark.slow
def test_only_a_lowered_version_limit_rejects_the_key():
    primary, extension = new_pair()
    version_ids = [region.create("merged") for region in (primary, extension) for _ in range(51)]
    synchronize(primary, extension)
    versions = tuple(primary.version("merged", version_id) for version_id in version_ids)
    command = RestoreObject(primary.key("merged"), versions)
    assert len(dispatch.apply(command, HIGHEST).changes) == 103
    with pytest.raises(LimitExceeded):
        dispatch.apply(command, LOWERED)
