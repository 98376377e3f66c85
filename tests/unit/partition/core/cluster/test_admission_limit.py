"""G5: the fabric controller can replace a partition only a limited number of times."""

from __future__ import annotations

import pytest

from hsm_pool.errors import LimitExceeded
from hsm_pool.partition.core.cluster.membership import ADMISSIONS_MAX
from hsm_pool.partition.core.commands import AdmitPartition
from hsm_pool.partition.core.model import POOL, Admission, PoolRecord
from tests.support.core_commands import run
from tests.support.states import MutableState


def admit_after(number):
    state = MutableState([(POOL, PoolRecord(admissions={2: Admission(number, 1, 0, ready=True)}))])
    run(state, AdmitPartition(time_ms=1, index=2, incarnation=2, member_id=0, serving=frozenset({0, 1})))
    return state.pool().admissions[2]


def test_the_number_of_replacements_is_limited():
    assert admit_after(ADMISSIONS_MAX - 1).number == ADMISSIONS_MAX
    with pytest.raises(LimitExceeded):
        admit_after(ADMISSIONS_MAX)
