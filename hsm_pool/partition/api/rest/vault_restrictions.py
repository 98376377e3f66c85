"""Rejects vault requests that contain a security setting that would silently have no effect.

The checks cover create, update and recover requests. They apply only to the fields of a request, never to a
vault's stored settings.
"""

from __future__ import annotations

from typing import Final

from hsm_pool import limits
from hsm_pool.common.azure import firewall
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.partition.api.rest import resource_documents as documents
from hsm_pool.partition.core.access import vault_networks
from hsm_pool.partition.core.access.vault_access import allowed_by
from hsm_pool.partition.core.model import VaultRecord
from hsm_pool.partition.services.vaults.vaults import checked_networks, checked_policies, effective_policies

_RETENTION: Final = "softDeleteRetentionInDays"


def check_request(given: JsonFields, result: JsonFields) -> None:
    """Validate the ``given`` properties of a PUT or PATCH. ``result`` is what the vault would then have.

    Raises:
        InvalidField: A network setting would leave the vault open, or a policy is for another tenant.
    """
    rules = given.nested("networkAcls")
    _check_choice(given, "publicNetworkAccess", "Enabled", "Disabled")
    _check_choice(rules, "defaultAction", "Allow", "Deny")
    has_rules = rules.objects("ipRules") or rules.objects("virtualNetworkRules")
    if has_rules and not result.nested("networkAcls").string("defaultAction"):
        raise rules.field_error(
            "must be set when there are network rules: they restrict access only if 'defaultAction' is Deny",
            "defaultAction",
        )
    if given.objects("accessPolicies"):
        check_tenants(given, result.string("tenantId"))


def check_tenants(given: JsonFields, tenant_id: str) -> None:
    """Check that each access policy names the vault's tenant. Skip the check if the vault has no tenant.

    Raises:
        InvalidField: A policy names another tenant. If it were accepted, it would grant access to the
            principal with the same object ID in the vault's tenant.
    """
    for policy in given.objects("accessPolicies"):
        if tenant_id and policy.string("tenantId").lower() not in {"", tenant_id.lower()}:
            raise policy.field_error("must be the vault's tenantId", "tenantId")


def retention_days(given: JsonFields) -> int:
    """Return the retention period of a new vault, or 0 for the default."""
    days, least, most = given.number(_RETENTION), limits.RECOVERABLE_DAYS_MIN, limits.RECOVERABLE_DAYS_MAX
    if days and not least <= days <= most:
        raise given.field_error(f"must be {least} to {most}", _RETENTION)
    return days


def check_update(given: JsonFields, vault: VaultRecord) -> None:
    if given.number(_RETENTION) not in {0, vault.recoverable_days}:
        raise given.field_error("cannot be changed after a vault is created", _RETENTION)


def check_recovery(given: JsonFields, vault: VaultRecord) -> None:
    """Check the properties in a request to recover a vault. Recovery changes none of its settings.

    Clients send default values or their whole configuration with the request, so differing properties are
    ignored unless they ask for stricter security than the deleted vault has.

    Raises:
        InvalidField: The request asks for a restriction that the deleted vault does not have.
    """
    networks = checked_networks(firewall.allowed_networks(given))
    closed = given.string("publicNetworkAccess").lower() == "disabled"
    policies = documents.policies(given)
    requested = {
        policy.principal_id: policy.permissions for policy in checked_policies(effective_policies(policies))
    }
    narrower = any(
        not allowed_by(policy.permissions, listing=listing)
        <= allowed_by(requested.get(policy.principal_id, ()), listing=listing)
        for policy in effective_policies(vault.policies)
        for listing in (False, True)
    )
    dropped = {
        "publicNetworkAccess" if closed else "networkAcls": networks is not None
        and (vault.addresses is None or not set(vault.addresses) <= set(networks)),
        "networkAcls.bypass": networks is not None
        and given.nested("networkAcls").string("bypass").lower() == "none"
        and vault_networks.firewall_of(vault).trusted_services,
        "enablePurgeProtection": given.flag("enablePurgeProtection") and not vault.purge_protection,
        "enableRbacAuthorization": given.flag("enableRbacAuthorization") and not vault.role_based,
        documents.TENANT_PROTECTION: given.flag(documents.TENANT_PROTECTION)
        and not documents.has_tenant_protection(vault),
        "accessPolicies": policies and narrower,
        _RETENTION: vault.recoverable_days < given.number(_RETENTION) < limits.RECOVERABLE_DAYS_MAX,
    }
    for name, would_be_dropped in dropped.items():
        if would_be_dropped:
            raise given.field_error(
                "cannot be changed while recovering a deleted vault: recover the vault, then update it", name
            )


def _check_choice(fields: JsonFields, name: str, *choices: str) -> None:
    if fields.string(name).lower() not in {"", *map(str.lower, choices)}:
        raise fields.field_error(f"must be {' or '.join(choices)}", name)
