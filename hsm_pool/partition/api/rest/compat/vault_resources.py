"""Azure compatibility checks for the Resource Manager requests that create or update a vault or its keys."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping
from typing import Final

from hsm_pool.common.azure import compat_rules, firewall
from hsm_pool.common.guids import GUID
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.partition.api.rest import resource_child_documents
from hsm_pool.partition.api.rest import resource_documents as documents
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.api.rest.compat import contents
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.core.access import resource_scopes
from hsm_pool.partition.core.model import VaultRecord
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.pipeline import values
from hsm_pool.partition.services.vaults.vaults import checked_name

_BAD_REQUEST: Final = "BadRequest"


def check_key(request: RestCall, compatibility: Compatibility) -> Iterator[Violation]:
    key = ObjectId(
        checked_name(request.names["name"]), ObjectKind.KEY, values.object_name(request.names["object"])
    )
    body = resource_child_documents.key_body(request)
    yield from contents.check_vault_key(compatibility, key, body)
    yield from contents.check_rotation_policy(key, body.nested("rotationPolicy"))


def check_vault(request: RestCall, compatibility: Compatibility) -> Iterator[Violation]:
    """Yield the violations in a PUT or PATCH of a vault, or in a change of its access policies."""
    body = request.fields()
    properties = body.nested("properties")
    stored = compatibility.stored_vault(request.names["name"].lower())
    if stored and not resource_scopes.is_in_group(stored, request.names["group"]):
        stored = None
    if stored and stored.deleted:
        if compatibility.has_role_assignments(stored.name):
            # Only a recovery can succeed, and so record this.
            yield Violation(compat_rules.RECOVERED_ROLES, "recovered a vault that had role assignments", 0)
        stored = None
    yield from _cross_tenant_protection(properties, stored, compatibility.tenant_id)
    yield from _ip_rules(properties)
    has_soft_delete = stored and documents.soft_delete(stored)
    for name in ("enablePurgeProtection", *([documents.SOFT_DELETE] if has_soft_delete else [])):
        if properties.value.get(name) is False:
            text = f'The property "{name}" cannot be set to false.'
            yield Violation(
                compat_rules.PROTECTION_FALSE, f"set {name} to false", code=_BAD_REQUEST, azure_text=text
            )
    missing = list(_missing_in_policies(properties))
    if request.http.method == "PUT" and "operation" not in request.names:
        missing += _missing_in_vault(request, body, stored)
        location = body.string("location")
        if stored and location and not documents.is_in_location(stored, location):
            message = "sent another location for an existing vault"
            yield Violation(compat_rules.VAULT_LOCATION, message, 409, "InvalidResourceLocation")
    if missing:
        message = f"sent a vault without a valid {', '.join(dict.fromkeys(missing))}"
        yield Violation(compat_rules.VAULT_REQUIRED_FIELDS, message, code=_BAD_REQUEST)


def _cross_tenant_protection(
    properties: JsonFields, stored: VaultRecord | None, home_tenant: str
) -> Iterator[Violation]:
    rule, requested = compat_rules.CROSS_TENANT_PROTECTION, properties.flag(documents.TENANT_PROTECTION)
    was_protected = stored is not None and documents.has_tenant_protection(stored)
    if was_protected and requested is False:
        yield Violation(rule, f"set {documents.TENANT_PROTECTION} to false", code=_BAD_REQUEST)
    allowed = {"", home_tenant, documents.tenant_id(stored).lower() if stored else ""}
    if (was_protected or requested) and properties.string("tenantId").lower() not in allowed:
        yield Violation(rule, "gave a protected vault another tenant's ID", code=_BAD_REQUEST)


def _missing_in_vault(request: RestCall, body: JsonFields, stored: VaultRecord | None) -> list[str]:
    properties = body.nested("properties")
    sku = properties.nested("sku")
    keeps_model = stored and "enableRbacAuthorization" not in properties
    role_based = stored.role_based if stored and keeps_model else documents.role_based(request, properties)
    is_recovery = properties.string("createMode").lower() == "recover"
    valid = {
        "location": body.string("location"),
        "tenantId": GUID.fullmatch(properties.string("tenantId")),
        "sku.name": sku.string("name").lower() in {"standard", "premium"},
        "sku.family": sku.string("family").upper() == "A",
        "accessPolicies": "accessPolicies" in properties or role_based or is_recovery,
    }
    return [name for name, is_valid in valid.items() if not is_valid]


def _missing_in_policies(properties: JsonFields) -> Iterator[str]:
    for policy in properties.objects("accessPolicies"):
        if not policy.string("tenantId"):
            yield "accessPolicies[].tenantId"
        if "permissions" not in policy:
            yield "accessPolicies[].permissions"


def _ip_rules(properties: JsonFields) -> Iterator[Violation]:
    for rule in properties.nested("networkAcls").objects("ipRules"):
        try:
            network = ipaddress.IPv4Network(rule.string("value"), strict=False)
        except ValueError:
            continue
        if any(map(network.subnet_of, firewall.PRIVATE_NETWORKS)):
            message = f"added the private range {network} to a vault's IP rules"
            yield Violation(compat_rules.PRIVATE_IP_RULES, message, code=_BAD_REQUEST)


CHECKS: Final[Mapping[str, contents.Check]] = {
    "CreateVault": check_vault,
    "UpdateVault": check_vault,
    "PutKeyResource": check_key,
}
"""The compatibility check for each Resource Manager operation that has one."""
