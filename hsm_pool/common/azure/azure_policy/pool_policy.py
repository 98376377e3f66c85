"""The assignments that a pool enforces, and the two ways in which they reach it.

``PUT /_mhsm/azurePolicy`` commits a :class:`PoolPolicy` to an active pool. Only :data:`WRITER` may call it.

A pool that is stopped, locked or not activated cannot commit. Resource Manager therefore first writes each
revision to its :data:`FILE`, which the supervisor copies to every pool. Before a partition accepts a write
that policy governs, it commits the copy if the store does not have it yet.

A lower revision never replaces a higher one, so the order of arrival does not matter.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.common.azure.azure_policy.model import AssignedRule, Effect, Target
from hsm_pool.common.azure.azure_policy.object_rules import OBJECT_DEFINITIONS
from hsm_pool.common.azure.azure_policy.resource_rules import RESOURCE_DEFINITIONS
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY, contains
from security_domain.encoding import field_mismatch

_DEFINITIONS: Final = {**OBJECT_DEFINITIONS, **RESOURCE_DEFINITIONS}
PATH: Final = "/_mhsm/azurePolicy"
FILE: Final = "azure-policy.json"
"""Resource Manager's file in the cloud process's directory, and each pool's copy in ``policy/``."""
WRITER: Final = "azure policy"
"""The named principal that may replace a pool's policy record and do nothing else.

The space makes it an invalid name in every request for credentials, so only the cloud process can act as it.
"""
EXEMPTION_ACTION: Final = "Microsoft.Authorization/mhsmExemptionToken"
"""The POST action of a subscription that returns a token whose writes of objects are not denied."""


@dataclass(frozen=True, slots=True)
class ScopedRules:
    """The rules of one assignment. Scopes have the form of ``ResourceId.key``."""

    scope: str
    not_scopes: tuple[str, ...]
    rules: tuple[AssignedRule, ...]

    def applies_to(self, key: str) -> bool:
        return contains(self.scope, key) and not any(contains(scope, key) for scope in self.not_scopes)


@dataclass(frozen=True, slots=True)
class PoolPolicy:
    revision: int = 0
    current: tuple[ScopedRules, ...] = ()
    seeded: tuple[ScopedRules, ...] = ()
    """The assignments that apply instead once the pool's latest reset is no longer ``reset_id``.

    Resource Manager learns of a reset only with its next request, which may come after writes to the pool.
    """
    reset_id: str | None = None
    """None if a reset does not change the assignments."""
    hsm: str = ""
    """The key of the pool's Managed HSM resource; empty in Resource Manager's file."""

    @property
    def is_empty(self) -> bool:
        return not (self.current or self.seeded)

    def has_same_rules(self, other: PoolPolicy) -> bool:
        return replace(self, revision=other.revision) == other

    def for_pool(self, group: str, name: str, *, is_first: bool) -> PoolPolicy:
        """Return the part for one Managed HSM. Only the first pool has vaults, and resets assignments."""
        provider = f"{SUBSCRIPTION_KEY}/resourcegroups/{group}/providers/microsoft.keyvault"
        hsm = f"{provider}/managedhsms/{name}".lower()

        def is_relevant(assignment: ScopedRules) -> bool:
            return any(
                assignment.applies_to(hsm) if rule.definition.target is Target.HSM_KEY else is_first
                for rule in assignment.rules
            )

        current = tuple(filter(is_relevant, self.current))
        if not is_first:
            return PoolPolicy(self.revision, current, hsm=hsm)
        return replace(self, current=current, seeded=tuple(filter(is_relevant, self.seeded)), hsm=hsm)

    def encode(self) -> bytes:
        document = {
            "revision": self.revision,
            "current": list(map(_to_json, self.current)),
            "seeded": list(map(_to_json, self.seeded)),
            "reset_id": self.reset_id,
            "hsm": self.hsm,
        }
        return json.dumps(document, separators=(",", ":"), sort_keys=True).encode()

    @staticmethod
    def decode(data: bytes) -> PoolPolicy:
        """Raises ValueError, also for an unknown field or definition, which could not be enforced."""
        if len(data) > limits.POOL_POLICY_BYTES_MAX:
            raise ValueError(f"a pool's policy must not exceed {limits.POOL_POLICY_BYTES_MAX} bytes")
        try:
            document = json.loads(data)
        except (ValueError, RecursionError):
            raise ValueError("a pool's policy must be valid JSON") from None
        match document:
            case {
                "revision": revision,
                "current": list(current),
                "seeded": list(seeded),
                "reset_id": str() | None as reset_id,
                "hsm": str(hsm),
                **unknown,
            } if not unknown and type(revision) is int and 0 < revision < 2**63:
                return PoolPolicy(
                    revision, tuple(map(_from_json, current)), tuple(map(_from_json, seeded)), reset_id, hsm
                )
        raise ValueError(
            "a pool's policy must have exactly a positive revision, current, seeded, reset_id and hsm"
        )


def checked_on_write(assignment: ScopedRules) -> ScopedRules:
    """Keep the rules for objects and vaults with the effect Deny, whether or not they are enforced."""
    rules = (rule for rule in assignment.rules if rule.definition.target is not Target.HSM)
    return replace(assignment, rules=tuple(rule for rule in rules if rule.effect is Effect.DENY))


def _to_json(assignment: ScopedRules) -> dict[str, Any]:
    rules = [rule.to_json() for rule in assignment.rules]
    return {"scope": assignment.scope, "not_scopes": assignment.not_scopes, "rules": rules}


def _from_json(document: object) -> ScopedRules:
    match document:
        case {"scope": str(scope), "not_scopes": list(excluded), "rules": list(rules), **unknown}:
            if not unknown and all(isinstance(key, str) for key in excluded):
                parsed = tuple(AssignedRule.from_json(rule, _DEFINITIONS) for rule in rules)
                return ScopedRules(scope, tuple(excluded), parsed)
    mismatch = field_mismatch(document, ["scope", "not_scopes", "rules"])
    raise ValueError(f"invalid assignment: {mismatch or 'a field has the wrong type'}")
