"""The response to a vault change describes the vault's current state."""

from __future__ import annotations

import uuid
from types import SimpleNamespace
from typing import Any

from hsm_pool.partition.api.grpc.vault_service import VaultService
from hsm_pool.partition.services.vaults.vaults import Vaults
from mhsm.vaults.v1 import vaults_pb2
from tests.support.core_commands import create
from tests.support.served import Served, call_of


def test_recovered_vault_reports_its_object_count() -> None:
    """Regression: the response reported an empty vault."""
    served = Served()
    served.assign_role("client/a", "Administrator", "/")
    settings = SimpleNamespace(pool_id=served.serving.keyring().pool_id)
    partition: Any = SimpleNamespace(serving=lambda: served.serving, settings=settings)
    service: Any = VaultService(Vaults(partition))

    def ask(method: str, **fields: Any) -> Any:
        request = getattr(vaults_pb2, f"{method}Request")(name="kv1", request_id=str(uuid.uuid4()), **fields)
        return getattr(service, method)(
            request, call_of("client/a", f"/mhsm.vaults.v1.VaultService/{method}")
        )

    assert ask("CreateVault").vault.object_count == 0
    for name in ("a", "b"):
        served.do(create(f"kv1/secrets/{name}", 1))
    assert ask("UpdateVault", uses_access_policies=True).vault.object_count == 2
    ask("DeleteVault")
    assert ask("RecoverDeletedVault").vault.object_count == 2
