"""Builds the assignments that Resource Manager gives to pools."""

from hsm_pool.common.azure.azure_policy.object_rules import OBJECT_DEFINITIONS
from hsm_pool.common.azure.azure_policy.pool_policy import ScopedRules
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY

_BY_PREFIX = {name[:8]: definition for name, definition in OBJECT_DEFINITIONS.items()}
CONTENT_TYPE = _BY_PREFIX["75262d3e"]
SECRET_EXPIRY = _BY_PREFIX["98728c90"]
KEY_EXPIRY = _BY_PREFIX["152b15f7"]
HSM_BACKED = _BY_PREFIX["587c79fe"]
HSM_KEY_EXPIRY = _BY_PREFIX["1d478a74"]
CERTIFICATE_MONTHS = _BY_PREFIX["0a075868"]
CERTIFICATE_ISSUER = _BY_PREFIX["a22f4a40"]
ASSIGNMENT = "/providers/Microsoft.Authorization/policyAssignments/guard"


def deny(*definitions, scope=SUBSCRIPTION_KEY, not_scopes=(), enforced=True, **values):
    values = {"effect": "Deny", **values}
    rules = (definition.assign(scope + ASSIGNMENT, values, enforced=enforced) for definition in definitions)
    return ScopedRules(scope, not_scopes, tuple(rules))
