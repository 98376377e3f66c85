"""Builds VaultService calls."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from hsm_pool.client import stubs
from hsm_pool.client.calls import Call, Kind
from hsm_pool.client.declarations import client_method, paged_method
from hsm_pool.client.messages import message, named_fields, request_id_or_new
from mhsm.vaults.v1 import vaults_pb2

T = TypeVar("T")

ARGUMENTS = {
    "name": "The vault's name.",
    "purge_protection": "Whether to block purges during the retention period. It cannot be disabled later.",
    "uses_access_policies": "True to control access with access policies, False to use roles.",
}
"""Descriptions of the arguments that several methods share."""


def _call(method: str, request: Any, kind: Kind, parse: Callable[[Any], T]) -> Call[T]:
    return Call(stubs.vault_service, method, request, kind, parse)


def _vault(method: str, request: Any, kind: Kind = "mutation") -> Call[vaults_pb2.Vault]:
    return _call(method, request, kind, lambda response: response.vault)


@client_method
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
    """Create a vault.

    Args:
        administrators: The IDs of the principals that get full access to the vault.
        recoverable_days: The soft-delete retention, from 7 to 90 days; 0 selects 90.
        sku: "standard" or "premium". It affects only the compatibility rules for REST requests.
    """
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


@client_method
def get_vault(name: str) -> Call[vaults_pb2.Vault]:
    """Get a vault, even if it is soft-deleted."""
    return _vault("GetVault", message(vaults_pb2.GetVaultRequest, name=name), "read")


@paged_method("vaults", vaults_pb2.Vault)
def list_vaults(
    deleted: bool = False, page_size: int = 0, page_token: str = ""
) -> Call[vaults_pb2.ListVaultsResponse]:
    """Yield the vaults, sorted by name.

    Args:
        deleted: Whether to list the soft-deleted vaults instead of the active ones.
    """
    request = message(
        vaults_pb2.ListVaultsRequest, deleted=deleted, page_size=page_size, page_token=page_token
    )
    return _call("ListVaults", request, "read", lambda response: response)


@client_method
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
    """Update a vault's settings. Omitted settings are unchanged.

    Args:
        access_policies: The new permissions, such as "secrets/get", by principal ID. An empty list removes
            that principal's policy.
        allowed_networks: The networks that may access the vault. An empty list allows all.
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


@client_method
def delete_vault(name: str, request_id: str | None = None) -> Call[vaults_pb2.Vault]:
    """Soft-delete a vault and its contents."""
    request = message(vaults_pb2.DeleteVaultRequest, name=name, request_id=request_id_or_new(request_id))
    return _vault("DeleteVault", request)


@client_method
def recover_deleted_vault(name: str, request_id: str | None = None) -> Call[vaults_pb2.Vault]:
    """Recover a soft-deleted vault."""
    request = message(
        vaults_pb2.RecoverDeletedVaultRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _vault("RecoverDeletedVault", request)


@client_method
def purge_deleted_vault(name: str, request_id: str | None = None) -> Call[None]:
    """Permanently delete a soft-deleted vault and its contents."""
    request = message(
        vaults_pb2.PurgeDeletedVaultRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("PurgeDeletedVault", request, "mutation", lambda _: None)
