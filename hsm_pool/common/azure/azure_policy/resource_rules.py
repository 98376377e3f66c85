"""Azure's built-in policy definitions that audit or deny vaults and Managed HSMs.

Ids, names and parameters are those of Azure/azure-policy at f4a50bac. The rules see a request before it is
validated, so they accept any JSON. As in Azure, names and strings are compared without case.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from hsm_pool.common.azure.arm_json import field_at
from hsm_pool.common.azure.azure_policy.model import (
    AUDIT_EFFECT,
    EFFECT,
    Definition,
    Mismatch,
    Parameter,
    ResourceFacts,
    Target,
    Values,
    index_by_name,
)

_SOFT_DELETE_BY_DEFAULT_SINCE = "2019-09-01"
_PUBLIC_NETWORK_ACCESS_SINCE = "2021-06-01-preview"
CONNECTIONS = "privateEndpointConnections"

_Range = tuple[int, int]


def _get(value: Any, path: str) -> Any:
    return field_at(value, *path.split("."))


def _items(facts: ResourceFacts, path: str) -> Sequence[Any]:
    value = _get(facts.properties, path)
    return value if isinstance(value, list | tuple) else ()


def _equals(value: object, expected: object) -> bool:
    """A boolean equals its name as a string."""
    return str(value).lower() == str(expected).lower()


def _require(facts: ResourceFacts, path: str, expected: object) -> Mismatch | None:
    actual = _get(facts.properties, path)
    return None if _equals(actual, expected) else Mismatch(f"properties.{path}", actual, json.dumps(expected))


def _recovers(facts: ResourceFacts) -> bool:
    return _equals(_get(facts.properties, "createMode"), "recover")


def _parse_range(text: str) -> _Range:
    """Return the first and last address of an IPv4 address, a CIDR block or ``FIRST-LAST``."""
    if "-" not in text:
        network = IPv4Network(text, strict=False)
        return int(network[0]), int(network[-1])
    first, last = (int(IPv4Address(part)) for part in text.split("-", 1))
    if first > last:
        raise ValueError(f"the range {text!r} is empty")
    return first, last


def _ip_rules(facts: ResourceFacts, ranges: Sequence[str], *, inside: bool) -> Mismatch | None:
    """Require that every IP rule, or none, lies entirely within one of the ranges, if there are any."""
    if not ranges:
        return None
    field = "properties.networkAcls.ipRules[*].value"
    bounds = [_parse_range(text) for text in ranges]
    for rule in _items(facts, "networkAcls.ipRules"):
        value = _get(rule, "value")
        try:
            first, last = _parse_range(str(value))
        except ValueError:
            return Mismatch(field, value, "an IPv4 address or CIDR block")
        if any(low <= first and last <= high for low, high in bounds) != inside:
            return Mismatch(field, value, f"within {'one' if inside else 'none'} of {json.dumps(ranges)}")
    return None


def _soft_delete(facts: ResourceFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    return None if _recovers(facts) else _require(facts, "enableSoftDelete", expected=True)


def _purge_protection(facts: ResourceFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    soft_delete = _require(facts, "enableSoftDelete", expected=True)
    return soft_delete or _require(facts, "enablePurgeProtection", expected=True)


def _deletion_protection(facts: ResourceFacts, values: Values, now_ms: int) -> Mismatch | None:
    if _recovers(facts):
        return None
    omitted = _get(facts.properties, "enableSoftDelete") is None
    if omitted and facts.api_version >= _SOFT_DELETE_BY_DEFAULT_SINCE:
        return _require(facts, "enablePurgeProtection", expected=True)
    return _purge_protection(facts, values, now_ms)


def _rbac(facts: ResourceFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    return None if _recovers(facts) else _require(facts, "enableRbacAuthorization", expected=True)


def _no_public_access(facts: ResourceFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    if _recovers(facts):
        return None
    if facts.api_version.lower() < _PUBLIC_NETWORK_ACCESS_SINCE:
        return Mismatch("api-version", facts.api_version, f"{_PUBLIC_NETWORK_ACCESS_SINCE} or later")
    return _require(facts, "publicNetworkAccess", "Disabled")


def _deny_by_default(facts: ResourceFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    return None if _recovers(facts) else _require(facts, "networkAcls.defaultAction", "Deny")


def _firewall(facts: ResourceFacts, values: Values, now_ms: int) -> Mismatch | None:
    if _no_public_access(facts, values, now_ms) is None:
        return None
    mismatch = _deny_by_default(facts, values, now_ms)
    if mismatch or values["restrictIPAddresses"] == "No":
        return mismatch
    not_allowed = _ip_rules(facts, values["allowedIPAddresses"], inside=True)
    return not_allowed or _ip_rules(facts, values["forbiddenIPAddresses"], inside=False)


def _private_endpoint(facts: ResourceFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    if _items(facts, CONNECTIONS):
        return None
    return Mismatch(f"properties.{CONNECTIONS}", _get(facts.properties, CONNECTIONS), "a non-empty list")


def _private_link(facts: ResourceFacts, _values: Values, _now_ms: int) -> Mismatch | None:
    path = "properties.privateLinkServiceConnectionState.status"
    states = [_get(connection, path) for connection in _items(facts, CONNECTIONS)]
    if any(_equals(state, "Approved") for state in states):
        return None
    return Mismatch(f"properties.{CONNECTIONS}", states or None, "a list with an approved connection")


RESOURCE_DEFINITIONS = index_by_name(
    Definition(
        "1e66c121-a66a-4b1f-9b83-0fd99bf0fc2d",
        "3.1.0",
        "Key vaults should have soft delete enabled",
        Target.VAULT,
        _soft_delete,
        (EFFECT,),
    ),
    Definition(
        "0b60c0b2-2dc2-4e1c-b5c9-abbed971de53",
        "2.1.0",
        "Key vaults should have deletion protection enabled",
        Target.VAULT,
        _deletion_protection,
        (EFFECT,),
    ),
    Definition(
        "12d4fa5e-1f9f-4c21-97a9-b99b3c6611b5",
        "1.0.1",
        "Azure Key Vault should use RBAC permission model",
        Target.VAULT,
        _rbac,
        (EFFECT,),
    ),
    Definition(
        "405c5871-3e91-4644-8a63-58e19d68ff5b",
        "1.1.0",
        "Azure Key Vault should disable public network access",
        Target.VAULT,
        _no_public_access,
        (EFFECT,),
    ),
    Definition(
        "55615ac9-af46-4a59-874e-391cc3dfb490",
        "3.3.0",
        "Azure Key Vault should have firewall enabled or public network access disabled",
        Target.VAULT,
        _firewall,
        (
            EFFECT,
            Parameter("restrictIPAddresses", "String", "No", ("Yes", "No")),
            Parameter("allowedIPAddresses", "Array", (), parse=_parse_range),
            Parameter("forbiddenIPAddresses", "Array", (), parse=_parse_range),
        ),
    ),
    Definition(
        "a6abeaec-4d90-4a02-805f-6b26c4d3fbe9",
        "1.2.1",
        "Azure Key Vaults should use private link",
        Target.VAULT,
        _private_link,
        (EFFECT, Parameter("audit_effect", "String", "Audit", AUDIT_EFFECT.allowed)),
        effect_parameter="audit_effect",
    ),
    Definition(
        "5f0bc445-3935-4915-9981-011aa2b46147",
        "1.1.1",
        "[Deprecated]: Private endpoint should be configured for Key Vault",
        Target.VAULT,
        _private_endpoint,
        (EFFECT,),
    ),
    Definition(
        "c39ba22d-4428-4149-b981-70acb31fc383",
        "1.0.0",
        "Azure Key Vault Managed HSM should have purge protection enabled",
        Target.HSM,
        _purge_protection,
        (EFFECT,),
    ),
    Definition(
        "19ea9d63-adee-4431-a95e-1913c6c1c75f",
        "1.0.0-preview",
        "[Preview]: Azure Key Vault Managed HSM should disable public network access",
        Target.HSM,
        _deny_by_default,
        (EFFECT,),
    ),
    Definition(
        "59fee2f4-d439-4f1b-9b9a-982e1474bfd8",
        "1.0.0-preview",
        "[Preview]: Azure Key Vault Managed HSM should use private link",
        Target.HSM,
        _private_link,
        (AUDIT_EFFECT,),
    ),
)
