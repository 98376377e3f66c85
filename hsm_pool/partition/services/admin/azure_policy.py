"""Receives a pool's Azure Policy assignments from Resource Manager."""

from __future__ import annotations

from hsm_pool.common.azure import cloud_identity
from hsm_pool.common.azure.azure_policy import pool_policy
from hsm_pool.errors import InvalidField, PermissionDenied
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.pipeline.call import Call


class AzurePolicy:
    def __init__(self, partition: Partition) -> None:
        self._partition = partition
        self._writer = cloud_identity.principal_id(partition.settings, pool_policy.WRITER)

    def set(self, call: Call, document: bytes) -> None:
        if call.identity.principals[0] != self._writer:
            raise PermissionDenied("only the simulated Resource Manager may set Azure Policy assignments")
        try:
            policy = pool_policy.PoolPolicy.decode(document)
        except ValueError as error:
            raise InvalidField(str(error), field="body") from None
        self._partition.serving().policy_updates.commit(policy, call.record, call.deadline)
