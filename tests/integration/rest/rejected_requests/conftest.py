"""An active pool with a vault, and its callers."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from hsm_pool.common.azure.backup_job import BackupJob
from hsm_pool.partition.core.model import VaultRecord
from tests.integration.rest.rejected_requests.cases import (
    EKM_HOST,
    VAULT,
)
from tests.support.rest_session import RestSession
from tests.support.role_tables import GUIDS


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    active = make_api_pool(external_key_manager=EKM_HOST)
    active.activate(officers, 2)
    return active


@pytest.fixture(scope="module")
def session(pool) -> Iterator[RestSession]:
    with contextlib.closing(RestSession(pool, "owner")) as owner:
        with pool.client("administrator") as administrator:
            administrator.create_vault(VAULT, administrators=[owner.principal])
            for role in ("Administrator", "Crypto Officer", "Crypto User", "EKM Administrator"):
                administrator.create_role_assignment(owner.principal, GUIDS[role], "/")
        yield owner


@pytest.fixture(scope="module")
def stranger(pool) -> Iterator[RestSession]:
    with contextlib.closing(RestSession(pool, "stranger")) as caller:
        yield caller


@pytest.fixture
def state(pool, monkeypatch) -> Callable[[], Any]:
    """Return a function for the replicated records and the backup jobs that were started."""
    jobs: list[bytes] = []

    def start_job(_: str, content: bytes) -> tuple[BackupJob, bool]:
        jobs.append(content)
        return BackupJob("0" * 32, "InProgress", 0, None, "", "", ""), False

    def records() -> dict[Any, Any]:
        """Leave out purged vaults, which a background job removes."""
        found = pool.records().items()
        return {name: one for name, one in found if not (isinstance(one, VaultRecord) and one.purging)}

    monkeypatch.setattr(pool.servers[0].services.backup_jobs, "_request", start_job)
    return lambda: (records(), len(jobs))
