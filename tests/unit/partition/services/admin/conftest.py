"""A provisioned pool and a security domain, created once for all tests in this directory."""

from __future__ import annotations

from dataclasses import replace

import pytest

from hsm_pool.data_directory import node_settings
from tests.unit.partition.audit.logs import provision_pool
from tests.unit.partition.services.admin.partition import ActivePartition
from tests.unit.security_domain.helpers import create


@pytest.fixture(scope="session")
def provisioned(tmp_path_factory):
    return provision_pool(tmp_path_factory.mktemp("provisioned") / "pool")


@pytest.fixture(scope="session")
def domain(officers):
    return create(officers, 2)


@pytest.fixture
def settings(provisioned, tmp_path):
    return replace(node_settings.partition(provisioned, 0), data_directory=str(tmp_path))


@pytest.fixture
def partition(settings, domain):
    return ActivePartition(settings, domain)
