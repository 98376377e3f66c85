"""A partition that is not active yet, as ceremonies see it."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from hsm_pool.partition.runtime.partition import PartitionState
from mhsm.evidence.v1 import evidence_pb2


def provisioned() -> Any:
    """What a ceremony needs to see of a partition that is not active yet."""
    return SimpleNamespace(
        state=PartitionState.PROVISIONED,
        settings=SimpleNamespace(pool_id="p" * 32, index=0),
        state_directory=SimpleNamespace(incarnation=1),
        attester=SimpleNamespace(attest=lambda *_: evidence_pb2.Evidence()),
        activated_by=lambda _: None,
        unconfirmed=False,
    )
