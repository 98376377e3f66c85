"""A provisional token must not outlast the role of the administrator that requested it."""

from __future__ import annotations

import pytest

from hsm_pool.common.azure.administrator_role import PRINCIPAL
from hsm_pool.errors import NotActivated, PermissionDenied
from hsm_pool.partition.runtime.status import PartitionState, Status
from hsm_pool.partition.services.admin.administrator import Administrator
from tests.unit.partition.services.admin.partition import call


def test_a_provisional_token_requires_the_administrators_role(partition):
    administrator = Administrator(partition)
    with pytest.raises(PermissionDenied):
        administrator.check_provisional(call("StartBackup"))
    partition.served.assign_role(PRINCIPAL, "Administrator", "/")
    administrator.check_provisional(call("StartBackup"))


def test_a_provisional_token_cannot_open_a_stream_before_the_roles_are_readable(partition):
    partition.status = Status(PartitionState.PROVISIONED)
    administrator = Administrator(partition)
    administrator.check_provisional(call("DownloadSecurityDomain"))
    with pytest.raises(NotActivated):
        administrator.check_provisional(call("StreamOperations"))
