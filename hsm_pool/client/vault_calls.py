"""Builds VaultService calls."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from hsm_pool.client import stubs
from hsm_pool.client.calls import Call, Kind
from hsm_pool.client.messages import message, named_fields, request_id_or_new
from mhsm.vaults.v1 import vaults_pb2

T = TypeVar("T")


def _call(method: str, request: Any, kind: Kind, parse: Callable[[Any], T]) -> Call[T]:
    return Call(stubs.vault_service, method, request, kind, parse)


def _vault(method: str, request: Any, kind: Kind = "mutation") -> Call[vaults_pb2.Vault]:
    return _call(method, request, kind, lambda response: response.vault)


@named_fields
def create_vault(
    name: str,
    *,
    administrators: Sequence[str] = (),
    recoverable_days: int = 0,
    purge_protection: bool = False,
    uses_access_policies: bool = False,
    sku: str = "",
    request_id: str | None = None,
) -> Call[vaults_pb2.Vault]:
    request = message(
        vaults_pb2.CreateVaultRequest,
        name=name,
        administrators=administrators,
        sku=sku,
        recoverable_days=recoverable_days,
        purge_protection=purge_protection,
        uses_access_policies=uses_access_policies,
        request_id=request_id_or_new(request_id),
    )
    return _vault("CreateVault", request)


def get_vault(name: str) -> Call[vaults_pb2.Vault]:
    return _vault("GetVault", message(vaults_pb2.GetVaultRequest, name=name), "read")


def list_vaults(deleted: bool, page_size: int, page_token: str) -> Call[vaults_pb2.ListVaultsResponse]:
    request = message(
        vaults_pb2.ListVaultsRequest, deleted=deleted, page_size=page_size, page_token=page_token
    )
    return _call("ListVaults", request, "read", lambda response: response)


@named_fields
def update_vault(
    name: str,
    *,
    access_policies: Mapping[str, Sequence[str]] | None = None,
    uses_access_policies: bool | None = None,
    purge_protection: bool = False,
    allowed_networks: Sequence[str] | None = None,
    request_id: str | None = None,
) -> Call[vaults_pb2.Vault]:
    """Build an UpdateVault call.

    ``access_policies`` maps each principal to its permissions. An empty list of permissions removes that
    principal's access policy.
    """
    request = message(
        vaults_pb2.UpdateVaultRequest,
        name=name,
        uses_access_policies=uses_access_policies,
        access_policies=[
            message(vaults_pb2.AccessPolicy, principal_id=principal, permissions=permissions)
            for principal, permissions in (access_policies or {}).items()
        ],
        purge_protection=purge_protection,
        replace_allowed_networks=allowed_networks is not None,
        allowed_networks=allowed_networks or (),
        request_id=request_id_or_new(request_id),
    )
    return _vault("UpdateVault", request)


def delete_vault(name: str, request_id: str | None = None) -> Call[vaults_pb2.Vault]:
    request = message(vaults_pb2.DeleteVaultRequest, name=name, request_id=request_id_or_new(request_id))
    return _vault("DeleteVault", request)


def recover_deleted_vault(name: str, request_id: str | None = None) -> Call[vaults_pb2.Vault]:
    request = message(
        vaults_pb2.RecoverDeletedVaultRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _vault("RecoverDeletedVault", request)


def purge_deleted_vault(name: str, request_id: str | None = None) -> Call[None]:
    request = message(
        vaults_pb2.PurgeDeletedVaultRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("PurgeDeletedVault", request, "mutation", lambda _: None)
