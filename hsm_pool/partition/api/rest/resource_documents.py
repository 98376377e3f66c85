"""Parses and builds the JSON bodies of Azure Resource Manager's vault requests and responses.

Source: Azure Key Vault management API: VaultCreateOrUpdateParameters, Vault, DeletedVault. Access control
    settings are part of the vault record. All other fields are stored as received and have no effect.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from hsm_pool.common.azure import arm_json, firewall, private_link, system_data
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest import management_actions
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.audit.record import timestamp
from hsm_pool.partition.core.access import vault_access, vault_networks
from hsm_pool.partition.core.access.resource_scopes import DEFAULT_GROUP
from hsm_pool.partition.core.model import AccessPolicy, VaultRecord
from hsm_pool.partition.core.objects import vaults
from hsm_pool.partition.services.pipeline import values
from hsm_pool.partition.services.vaults.vaults import checked_networks

TYPE: Final = "Microsoft.KeyVault/vaults"
LOCATION: Final = "local"
AUTHORIZATION: Final = "/providers/Microsoft.Authorization"
SUBSCRIPTION: Final = "/subscriptions/<subscription>"
GROUP: Final = f"{SUBSCRIPTION}/resourceGroups/<group>"
VAULT: Final = f"{GROUP}/providers/{TYPE}/<name>"
TENANT_PROTECTION: Final = "enableCrossTenantAccessProtection"
SOFT_DELETE: Final = "enableSoftDelete"
_ROLES_BY_DEFAULT_SINCE: Final = "2026-02-01"
_KINDS: Final = ("keys", "secrets", "certificates", "storage")
_PERMISSIONS: Final = frozenset({*vault_access.PERMISSIONS, *vault_access.STORAGE_PERMISSIONS})
_WORDS: Final = {w.lower(): w for w in ("Enabled", "Disabled", "Allow", "Deny", "AzureServices", "None")}
_LOCAL_DOMAIN: Final = "localhost"


def is_for_azure_host(request: RestCall) -> bool:
    return request.resource("").lower().removeprefix("https://") in management_actions.HOSTS


def role_based(request: RestCall, properties: JsonFields) -> bool:
    """Return whether a new vault uses RBAC. Older API versions default to access policies."""
    given = properties.flag("enableRbacAuthorization")
    return request.api_version >= _ROLES_BY_DEFAULT_SINCE if given is None else given


def policies(properties: JsonFields) -> list[AccessPolicy]:
    """Parse a vault's access policies, keeping the order and letter case of the request."""
    policies = []
    for policy in properties.objects("accessPolicies"):
        permissions = policy.nested("permissions")
        names = (f"{kind}/{name}" for kind in _KINDS for name in permissions.strings(kind) or ())
        policies.append(AccessPolicy(values.principal_id(policy.string("objectId")), _distinct(names)))
    return policies


def changed_policies(
    before: Sequence[AccessPolicy], operation: str, given: Sequence[AccessPolicy]
) -> tuple[AccessPolicy, ...]:
    """Apply ``operation`` ("add", "replace" or "remove") to the principals that ``given`` names."""
    known, changed = _by_principal(before), []
    for principal, named in _by_principal(given).items():
        permissions = named
        if operation == "add":
            permissions = [*known.get(principal, ()), *named]
        elif operation == "remove":
            permissions = _without(known.get(principal, ()), named)
        changed.append(AccessPolicy(principal, _distinct(permissions)))
    return vaults.with_policies(before, changed, keep_empty=operation != "remove")


def _without(granted: Iterable[str], named: Iterable[str]) -> list[str]:
    """Return the ``granted`` permissions without the ``named`` ones. Either may contain "all".

    Raises:
        InvalidField: A named permission is unknown, so removing it would leave the access unchanged.
    """
    removed = {single for name in named for single in _expanded(name.lower())}
    if not removed <= _PERMISSIONS:
        raise InvalidField(
            "a permission must be a known access policy permission, such as get or all", field="permissions"
        )
    remaining = []
    for name in granted:
        singles = _expanded(name.lower())
        if removed.isdisjoint(singles):
            remaining.append(name)
        else:
            # On Azure, "all" does not include purge, so spelling it out would grant more.
            remaining += [one for one in singles if one not in removed and not one.endswith("/purge")]
    return remaining


def _expanded(permission: str) -> list[str]:
    """Return the permissions that one such as "keys/all" includes. Any other includes only itself."""
    kind, _, name = permission.partition("/")
    if name != "all":
        return [permission]
    return sorted(other for other in _PERMISSIONS if other.startswith(f"{kind}/") and other != permission)


def _by_principal(given: Iterable[AccessPolicy]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for policy in given:
        found.setdefault(policy.principal_id, []).extend(policy.permissions)
    return found


def _distinct(permissions: Iterable[str]) -> tuple[str, ...]:
    """Remove duplicate permissions, ignoring case and keeping the first occurrence of each."""
    found: dict[str, str] = {}
    for name in permissions:
        found.setdefault(name.lower(), name)
    return tuple(found.values())


def _stored(vault: VaultRecord) -> Any:
    """Parse a vault's Resource Manager data. A vault without any gives an empty object."""
    return json.loads(vault.resource or "{}")


def resource(request: RestCall, body: JsonFields, existing: VaultRecord | None, now_ms: int) -> str:
    """Serialize a vault's Resource Manager data. An existing vault keeps the parts of its resource ID."""
    source = _stored(existing) if existing else request.names
    properties = body.nested("properties")
    names = ("tenantId", "sku", "networkAcls", "publicNetworkAccess", "enabledForDeployment")
    more = ("enabledForDiskEncryption", "enabledForTemplateDeployment", TENANT_PROTECTION)
    if existing and has_tenant_protection(existing):
        properties = JsonFields({**properties.value, TENANT_PROTECTION: True})  # it cannot be disabled
    settings = {name: properties.value.get(name) for name in (*names, *more)}
    settings[SOFT_DELETE] = _soft_delete_after(properties, existing)
    retained = ("subscription", "group", "name", *private_link.FIELDS)
    return json.dumps(
        {
            **{part: source[part] for part in retained if part in source},
            "location": body.string("location") or (_location(existing) if existing else LOCATION),
            "tags": body.string_map("tags") or {},
            system_data.FIELD: system_data.after_write(
                source,
                author=request.call.caller.principals[0],
                time=timestamp(now_ms),
                creates=existing is None or bool(existing.deleted),
            ),
            "properties": {name: value for name, value in settings.items() if value is not None},
        }
    )


def _soft_delete_after(properties: JsonFields, existing: VaultRecord | None) -> bool | None:
    """The setting is true by default, keeps its value if it is omitted, and cannot return to false."""
    before, given = soft_delete(existing) if existing else None, properties.value.get(SOFT_DELETE)
    if given is None:
        return before if existing else True
    return before or str(given).lower() != "false"


def soft_delete(vault: VaultRecord) -> bool | None:
    """Return the ``enableSoftDelete`` that was written, although the pool soft-deletes in every vault.

    It is None if another API created the vault, or if release 2.0 or earlier wrote it last.
    """
    written: bool | None = _stored(vault).get("properties", {}).get(SOFT_DELETE)
    return written


def patched(before: Mapping[str, Any], body: JsonFields) -> JsonFields:
    """Return a vault document with a PATCH applied.

    ``properties`` and the objects in it are merged field by field. Lists and ``tags`` are replaced whole, as
    in Azure.
    """
    properties = arm_json.merged(before["properties"], body.nested("properties").value, ignored=(None, ""))
    return JsonFields({**before, **body.value, "properties": properties})


def reason_to_deny_deployments(vault: VaultRecord) -> str:
    """Return why Resource Manager may not read a vault's secrets for a template, or "" if it may.

    Resource Manager is one of the trusted services that ``networkAcls.bypass`` admits through the firewall.
    """
    stored = _stored(vault).get("properties", {})
    if str(stored.get("enabledForTemplateDeployment")).lower() != "true":
        return "enabledForTemplateDeployment must be true"
    if not vault_networks.firewall_of(vault).trusted_services:
        return "networkAcls.bypass must be AzureServices"
    return ""


def tenant_id(vault: VaultRecord) -> str:
    """Return the tenant ID stored in a vault's Resource Manager properties, or "" if there is none."""
    return str(_stored(vault).get("properties", {}).get("tenantId", ""))


def has_tenant_protection(vault: VaultRecord) -> bool:
    stored = _stored(vault).get("properties", {})
    return str(stored.get(TENANT_PROTECTION)).lower() == "true"


def placement(vault: VaultRecord, subscription: str) -> tuple[str, str, str]:
    """Return a vault's subscription, resource group and location.

    These values are stored only for vaults that were created through Resource Manager. Any other vault is
    reported in the given ``subscription``, with a default resource group and location.
    """
    stored = _stored(vault)
    return (
        stored.get("subscription", subscription),
        stored.get("group", DEFAULT_GROUP),
        _location(vault),
    )


def is_in_location(vault: VaultRecord, location: str) -> bool:
    """Return whether a vault is in a location. A vault that was never given one is in all of them."""
    return _location(vault) in {LOCATION, _location_name(location)}


def _location(vault: VaultRecord) -> str:
    return _location_name(_stored(vault).get("location", LOCATION))


def _location_name(location: str) -> str:
    """Convert a display name such as "West Europe" to "westeurope"."""
    return location.replace(" ", "").lower()


def _written_name(vault: VaultRecord) -> str:
    return str(_stored(vault).get("name", vault.name))


def vault_id(vault: VaultRecord, subscription: str) -> str:
    subscription, group, _ = placement(vault, subscription)
    return f"/subscriptions/{subscription}/resourceGroups/{group}/providers/{TYPE}/{_written_name(vault)}"


def document(request: RestCall, vault: VaultRecord, pool_tenant_id: str) -> dict[str, Any]:
    """Build the Vault resource JSON. If the vault has no tenant ID of its own, use the pool's."""
    stored = _stored(vault)
    tenant = stored.get("properties", {}).get("tenantId", pool_tenant_id)
    return {
        **item(request, vault),
        system_data.FIELD: system_data.document(stored, timestamp(vault.created_ms)),
        "properties": {
            "tenantId": tenant,
            "enabledForDeployment": False,
            **_normalized(stored.get("properties", {})),
            **_networks(vault, stored.get("properties", {})),
            **_connections(request, vault),
            "accessPolicies": [_policy(policy, tenant) for policy in vault.policies],
            "enableRbacAuthorization": vault.role_based,
            SOFT_DELETE: soft_delete(vault) is not False,
            "softDeleteRetentionInDays": vault.recoverable_days,
            **({"enablePurgeProtection": True} if vault.purge_protection else {}),
            "vaultUri": vault_uri(request, vault.name),
            "provisioningState": "Succeeded",
        },
    }


def item(request: RestCall, vault: VaultRecord) -> dict[str, Any]:
    """Build the short JSON description of a vault for a Resource Manager list response."""
    return {
        "id": vault_id(vault, request.names["subscription"]),
        "name": _written_name(vault),
        "type": TYPE,
        "location": _location(vault),
        "tags": _stored(vault).get("tags", {}),
    }


def deleted(request: RestCall, vault: VaultRecord) -> dict[str, Any]:
    subscription, _, location = placement(vault, request.names["subscription"])
    path = f"/subscriptions/{subscription}/providers/Microsoft.KeyVault/locations/{location}/deletedVaults"
    return {
        "id": f"{path}/{_written_name(vault)}",
        "name": _written_name(vault),
        "type": "Microsoft.KeyVault/deletedVaults",
        "properties": {
            "vaultId": vault_id(vault, subscription),
            "location": location,
            "deletionDate": timestamp(vault.deleted_time_ms),
            "scheduledPurgeDate": timestamp(vault.scheduled_purge_time_ms),
            "tags": _stored(vault).get("tags", {}),
            "purgeProtectionEnabled": vault.purge_protection,
        },
    }


def vault_uri(request: RestCall, name: str) -> str:
    """Return the vault's URL, whose host is a subdomain of the request's host.

    If the request was sent to an IP address, the vault's host is a subdomain of localhost instead.
    """
    if is_for_azure_host(request):
        return f"https://{name}.vault.azure.net/"
    host, _, port = request.resource("").removeprefix("https://").partition(":")
    domain = host if host.strip("0123456789.") and not host.startswith("[") else _LOCAL_DOMAIN
    return f"https://{name}.vault.{domain}" + (f":{port}/" if port else "/")


def _normalized(stored: Mapping[str, Any]) -> dict[str, Any]:
    """Return stored vault properties with the defaults and spellings that Azure's responses have.

    Earlier releases did not check the types of these properties, so any value is tolerated.
    """
    result = {**stored, "publicNetworkAccess": _spelled(stored.get("publicNetworkAccess") or "Enabled")}
    if isinstance(sku := stored.get("sku", {}), dict):
        result["sku"] = {"family": "A", "name": "standard", **sku}
    rules = result.pop("networkAcls", None)
    if rules and isinstance(rules, dict):
        # defaultAction gets no default, so that a PATCH that adds rules must still state it.
        result["networkAcls"] = {
            "bypass": "AzureServices",
            **{name: _spelled(value) for name, value in rules.items()},
            "ipRules": _mapped(rules.get("ipRules"), "value", _with_prefix_length),
            "virtualNetworkRules": _mapped(rules.get("virtualNetworkRules"), "id", str.lower),
        }
    return result


def _spelled(value: object) -> object:
    return _WORDS.get(value.lower(), value) if isinstance(value, str) else value


def _with_prefix_length(network: str) -> str:
    return network if "/" in network or ":" in network else f"{network}/32"


def _mapped(rules: object, name: str, convert: Callable[[str], str]) -> list[Any]:
    """Return a list of network rules with the string field ``name`` of each converted."""
    if not isinstance(rules, list):
        return []
    converted = []
    for rule in rules:
        if isinstance(rule, dict) and isinstance(rule.get(name), str):
            converted.append({**rule, name: convert(rule[name])})
        else:
            converted.append(rule)
    return converted


def _networks(vault: VaultRecord, stored: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return up-to-date network properties, or an empty mapping if those in ``stored`` are still correct.

    Resource Manager's stored properties become out of date if another API changes the allowed networks.
    """
    if checked_networks(firewall.allowed_networks(JsonFields(stored))) == vault.addresses:
        return {}
    rules = {
        "bypass": "AzureServices",
        "defaultAction": "Allow" if vault.addresses is None else "Deny",
        "ipRules": [{"value": network} for network in vault.addresses or ()],
        "virtualNetworkRules": [],
    }
    return {"networkAcls": rules, "publicNetworkAccess": "Enabled"}


def _connections(request: RestCall, vault: VaultRecord) -> Mapping[str, Any]:
    """Return the property ``privateEndpointConnections``, or nothing if the vault has none."""
    parent = vault_id(vault, request.names["subscription"])
    found = [connection.document(parent) for connection in vault_networks.connections(vault)]
    return {private_link.CONNECTIONS: found} if found else {}


def _policy(policy: AccessPolicy, tenant: str) -> Mapping[str, Any]:
    permissions: dict[str, list[str]] = {kind: [] for kind in _KINDS}
    for permission in policy.permissions:
        kind, _, name = permission.partition("/")
        permissions[kind].append(name)
    return {"tenantId": tenant, "objectId": policy.principal_id, "permissions": permissions}
