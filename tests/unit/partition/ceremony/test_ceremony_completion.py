"""An unlock that a rotation has overtaken leaves the partition locked, so that it can be unlocked again."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import CeremonyState
from hsm_pool.partition.ceremony.ceremony_attempts import Purpose
from hsm_pool.partition.ceremony.ceremony_completion import complete
from hsm_pool.partition.runtime.status import PartitionState, Status
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.ceremony.v1.ceremony_pb2 import SubmitResult
from mhsm.record.v1.record_pb2 import PoolHeader, SealedEpoch


def test_an_unlock_adopts_only_keys_with_the_stored_epoch() -> None:
    outdated = PoolKeys.generate("p" * 32, 1, SecretBytes(bytes(32)))
    adopted = []
    partition = SimpleNamespace(
        settings=SimpleNamespace(pool_id=outdated.pool_id),
        status=Status(PartitionState.LOCKED, header=PoolHeader(sealed_epoch=SealedEpoch(epoch=2))),
        lifecycle=SimpleNamespace(adopt=lambda keys, _: adopted.append(keys.epoch)),
    )

    def unlock(keys: PoolKeys) -> None:
        result = SubmitResult(pool_keys_secret=keys.export().reveal())
        complete(partition, SimpleNamespace(purpose=Purpose.RECOVERY), result, None)

    with pytest.raises(CeremonyState):
        unlock(outdated)
    unlock(outdated.with_epoch(2).at_epoch(2))
    assert adopted == [2]
