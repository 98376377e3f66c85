"""Parses and builds the JSON representation of Managed HSM resources.

Source: the Azure Key Vault management API: ManagedHsm and DeletedManagedHsm.
"""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Mapping
from dataclasses import replace
from ipaddress import ip_network
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.cloud.resource_manager.fields import location_of, tags_of
from hsm_pool.cloud.resource_manager.providers import hsm_regions
from hsm_pool.cloud.resource_manager.state import ManagedHsm
from hsm_pool.cloud.routing.routes import HsmRoute, Status
from hsm_pool.common import timestamps
from hsm_pool.common.azure import azure_hosts, private_link, system_data
from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.guids import GUID
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.KeyVault/managedHSMs"
SCHEMA: Final = Schema(
    *("id", "name", "type", "location", "tags", "identity", "systemData"),
    sku=Schema("family", "name"),
    properties=Schema(
        *("tenantId", "initialAdminObjectIds", "createMode", "publicNetworkAccess"),
        *("enableSoftDelete", "softDeleteRetentionInDays", "enablePurgeProtection"),
        *("privateEndpointConnections", "securityDomainProperties"),
        networkAcls=Schema(
            *("bypass", "defaultAction", "virtualNetworkRules", "serviceTags"), ipRules=Schema("value")
        ),
        regions=Schema("name", "isPrimary", "provisioningState"),
    ),
)
SKUS: Final = (
    "Standard_B1",
    "Standard_B1v2",
    "Standard_B5v2",
    "Standard_B10v2",
    "Standard_B15v2",
    "Standard_B20v2",
    "Custom_B32",
    "Custom_B6",
    "Custom_C42",
    "Custom_C10",
)
"""The names in the management API's specification, and in the recorded tests of azure-cli."""
_DEFAULT_NETWORK_RULES: Final[Mapping[str, Any]] = {
    "bypass": "AzureServices",
    "defaultAction": "Allow",
    "ipRules": [],
    "virtualNetworkRules": [],
    "serviceTags": [],
}
_PROVISIONING: Final[Mapping[Status, tuple[str, str]]] = {
    "active": ("Succeeded", "The Managed HSM is provisioned and ready to use."),
    "inactive": ("Succeeded", "The Managed HSM is provisioned. Download or upload its security domain."),
    "failed": ("Failed", "Its pool does not start. The logs are in hsms/ in the data directory."),
}


def new_hsm(name: str, group: str, body: JsonFields, now: int) -> ManagedHsm:
    """Return the Managed HSM that a PUT request creates, or raise InvalidField."""
    properties = body.nested("properties")
    administrators = properties.strings("initialAdminObjectIds") or []
    most = limits.MANAGED_HSM_ADMINISTRATORS_MAX
    if not 0 < len(administrators) <= most or not all(map(GUID.fullmatch, administrators)):
        raise properties.field_error(f"must have 1 to {most} object ids (GUIDs)", "initialAdminObjectIds")
    created = ManagedHsm(
        name=name,
        instance_id=uuid.uuid4().hex,
        group=group,
        location=location_of(body),
        created_at=now,
        administrators=tuple(administrators),
        retention_days=_retention_days(properties) or limits.RECOVERABLE_DAYS_MAX,
        purge_protection=bool(properties.flag("enablePurgeProtection")),
    )
    return apply_update(created, body, merge=False)


def apply_update(hsm: ManagedHsm, body: JsonFields, *, merge: bool) -> ManagedHsm:
    """Return a copy of a Managed HSM resource with the changes in a request body applied.

    If ``merge`` is true (PATCH), omitted fields keep their values. Otherwise (PUT), an omitted SKU, identity,
    network setting or set of tags is reset. Properties that can be set only at creation never change, and
    purge protection can only be turned on. An empty string resets a network setting.

    Raises:
        InvalidField: The request is invalid, or changes a property that can be set only at creation.
    """
    properties = body.nested("properties")
    _check_fixed_fields(hsm, body)
    before = hsm.written if merge else {}
    # Only the requests for an endpoint or a connection change the connections.
    written = private_link.stored_with(before, private_link.connections(hsm.written))
    written[system_data.FIELD] = hsm.written.get(system_data.FIELD, {})
    for name in ("sku", "identity"):
        if name in body:
            written[name] = body.nested(name).value
    if tenant := properties.string("tenantId") or hsm.written.get("tenantId"):
        written["tenantId"] = tenant  # every tenant is an alias of the pool's
    if "publicNetworkAccess" in properties:
        written["publicNetworkAccess"] = properties.string("publicNetworkAccess") or "Enabled"
    if "networkAcls" in properties:
        rules = {**before.get("networkAcls", {}), **properties.nested("networkAcls").value}
        written["networkAcls"] = {name: value for name, value in rules.items() if value != ""}
    if len(json.dumps(written)) > limits.VAULT_RESOURCE_BYTES_MAX:
        raise body.field_error(f"must have at most {limits.VAULT_RESOURCE_BYTES_MAX} bytes", "properties")
    _check_network_rules(JsonFields(written, "properties"))
    protected = hsm.purge_protection or bool(properties.flag("enablePurgeProtection"))
    return replace(
        hsm,
        purge_protection=protected,
        written=written,
        tags=tags_of(body, hsm.tags if merge else {}),
    )


def _retention_days(properties: JsonFields) -> int | None:
    """Return ``softDeleteRetentionInDays``, which ``az keyvault create --hsm-name`` sends as a string."""
    name = "softDeleteRetentionInDays"
    given = properties.value.get(name)
    if isinstance(given, str) and re.fullmatch(r"[0-9]{1,9}", given):
        properties = JsonFields({name: int(given)}, "properties")
    return properties.bounded_number(name, limits.RECOVERABLE_DAYS_MIN, limits.RECOVERABLE_DAYS_MAX)


def _check_fixed_fields(hsm: ManagedHsm, body: JsonFields) -> None:
    properties, fixed = body.nested("properties"), "cannot be changed after the Managed HSM is created"
    if "location" in body and location_of(body) != hsm.location:
        raise body.field_error(fixed, "location")
    if properties.flag("enableSoftDelete") is False:
        raise properties.field_error("must be true", "enableSoftDelete")
    if hsm.purge_protection and properties.flag("enablePurgeProtection") is False:
        raise properties.field_error("cannot be turned off", "enablePurgeProtection")
    if _retention_days(properties) not in (None, hsm.retention_days):
        raise properties.field_error(fixed, "softDeleteRetentionInDays")
    administrators = {item.lower() for item in properties.strings("initialAdminObjectIds") or ()}
    if administrators and administrators != {item.lower() for item in hsm.administrators}:
        raise properties.field_error(fixed, "initialAdminObjectIds")


def _check_network_rules(properties: JsonFields) -> None:
    rules = properties.nested("networkAcls")
    access = properties.string("publicNetworkAccess").lower()
    if access not in {"", "enabled", "disabled"}:
        raise properties.field_error("must be Enabled or Disabled", "publicNetworkAccess")
    action = rules.string("defaultAction").lower()
    if action not in {"", "allow", "deny"}:
        raise rules.field_error("must be Allow or Deny", "defaultAction")
    try:
        for rule in rules.objects("ipRules"):
            ip_network(rule.string("value"), strict=False)
    except ValueError:
        raise rules.field_error("each value must be an IP address or a CIDR range", "ipRules") from None


def resource_id(hsm: ManagedHsm, subscription: str) -> str:
    """Return a Managed HSM's resource id. ``subscription`` is the subscription's resource id."""
    return f"{subscription}/resourceGroups/{hsm.group}/providers/{TYPE}/{hsm.name}"


def document(hsm: ManagedHsm, route: HsmRoute, subscription: str, tenant_id: str) -> dict[str, Any]:
    """Build the ManagedHsm resource JSON. ``route`` is what the supervisor reports about its pool."""
    state, message = _PROVISIONING.get(route.status, ("Provisioning", "Resource creation is in progress."))
    if state == "Succeeded" and hsm.purge_protection and not route.purge_protection:
        state, message = "Updating", "Purge protection is being enabled."
    elif state == "Succeeded":
        state, message = hsm_regions.provisioning(hsm, route, message)
    written, active = hsm.written, route.status == "active"
    hsm_id = resource_id(hsm, subscription)
    return {
        "id": hsm_id,
        "name": hsm.name,
        "type": TYPE,
        "location": hsm.location,
        "tags": hsm.tags,
        "sku": {"family": "B", "name": "Standard_B1", **written.get("sku", {})},
        **({"identity": written["identity"]} if "identity" in written else {}),
        system_data.FIELD: system_data.document(written, timestamps.from_unix(hsm.created_at)),
        "properties": {
            "tenantId": written.get("tenantId", tenant_id),
            "hsmUri": f"https://{hsm.name.lower()}.{azure_hosts.HSM_DOMAIN}/",
            "initialAdminObjectIds": hsm.administrators,
            "enableSoftDelete": True,
            "softDeleteRetentionInDays": hsm.retention_days,
            "enablePurgeProtection": hsm.purge_protection,
            "networkAcls": {**_DEFAULT_NETWORK_RULES, **written.get("networkAcls", {})},
            "publicNetworkAccess": written.get("publicNetworkAccess", "Enabled"),
            private_link.CONNECTIONS: [item.document(hsm_id) for item in private_link.connections(written)],
            "regions": hsm_regions.documents(hsm, route),
            "provisioningState": state,
            "statusMessage": message,
            "securityDomainProperties": {
                "activationStatus": "Active" if active else "NotActivated",
                "activationStatusMessage": f"The HSM is {'active' if active else 'not activated'}.",
            },
        },
    }


def deleted_document(hsm: ManagedHsm, subscription: str) -> dict[str, Any]:
    location = f"{subscription}/providers/Microsoft.KeyVault/locations/{hsm.location}"
    return {
        "id": f"{location}/deletedManagedHSMs/{hsm.name}",
        "name": hsm.name,
        "type": "Microsoft.Keyvault/deletedManagedHSMs",  # Azure's letter case
        "properties": {
            "mhsmId": resource_id(hsm, subscription),
            "location": hsm.location,
            "deletionDate": timestamps.from_unix(hsm.deleted_at),
            "scheduledPurgeDate": timestamps.from_unix(hsm.purge_at),
            "purgeProtectionEnabled": hsm.purge_protection,
            "tags": hsm.tags,
        },
    }
