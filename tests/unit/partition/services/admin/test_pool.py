"""The services for a pool's settings, Azure Policy assignments and attestation evidence."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from hsm_pool import limits
from hsm_pool.common.azure import cloud_identity
from hsm_pool.common.azure.azure_policy.pool_policy import WRITER, PoolPolicy
from hsm_pool.errors import InvalidField, PermissionDenied
from hsm_pool.partition.attestation.evidence import Attester
from hsm_pool.partition.services.admin.azure_policy import AzurePolicy
from hsm_pool.partition.services.admin.pool import PoolStatus
from hsm_pool.partition.services.admin.pool_settings import THROUGH_ARM, PoolSettings
from tests.unit.partition.services.admin.partition import call


def test_only_its_own_setting_allows_key_management_through_resource_manager(partition):
    service = PoolSettings(partition)
    with pytest.raises(InvalidField):
        service.update(call("UpdateSetting"), "AnotherSetting", value=True)
    with pytest.raises(PermissionDenied):
        service.require_key_management_through_arm(call("GetSetting"))
    service.update(call("UpdateSetting"), THROUGH_ARM.upper(), value=True)
    service.require_key_management_through_arm(call("GetSetting"))


def test_only_resource_manager_sets_policy_assignments(partition):
    updates = Mock()
    partition.serving().policy_updates = updates
    document = PoolPolicy(1, (), (), None, "").encode()
    with pytest.raises(PermissionDenied):
        AzurePolicy(partition).set(call("SetAzurePolicy"), document)
    writer = cloud_identity.principal_id(partition.settings, WRITER)
    AzurePolicy(partition).set(call("SetAzurePolicy", writer), document)
    updates.commit.assert_called_once()


@pytest.mark.parametrize(
    ("limit", "excess"),
    [(limits.EVIDENCE_NONCE_BYTES_MIN, -1), (limits.EVIDENCE_NONCE_BYTES_MAX, 1)],
    ids=["short", "long"],
)
def test_evidence_requires_a_nonce_of_a_valid_length(settings, limit, excess):
    service = PoolStatus(SimpleNamespace(attester=Attester(settings, 1)), None)
    assert service.evidence(bytes(limit)).platform_token
    with pytest.raises(InvalidField):
        service.evidence(bytes(limit + excess))
