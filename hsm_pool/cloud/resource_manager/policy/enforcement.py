"""Checks a PUT or PATCH of a vault or Managed HSM against the policy assignments.

As in Azure, the rules see a PUT before defaults are applied. For a PATCH, they see the resource that the
provider would store.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.policy import assignments
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType
from hsm_pool.common.azure import arm_json, compat_rules
from hsm_pool.common.azure.azure_policy.model import (
    AssignedRule,
    Effect,
    ResourceFacts,
    Target,
    Violation,
    evaluate,
)
from hsm_pool.common.azure.azure_policy.pool_policy import ScopedRules
from hsm_pool.common.azure.azure_policy.resource_rules import CONNECTIONS
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY, ResourceId
from hsm_pool.common.json_fields import JsonFields

DENIAL_CODE: Final = "RequestDisallowedByPolicy"
TARGETS: Final = {target.lower(): target for target in (Target.VAULT, Target.HSM)}
"""By lowercase resource type."""


class _DenyRule(NamedTuple):
    assignment: ScopedRules
    """Only its scopes."""
    rule: AssignedRule
    message: str


class PolicyEnforcer:
    """Thread-safe."""

    def __init__(self, documents: DocumentStore) -> None:
        self._documents = documents
        self._cache: dict[bytes, list[_DenyRule]] = {}
        """The rules of each stored assignment by its version, so that it is decoded only once."""

    def check(self, call: ArmCall, kind: ResourceType, *, report: bool) -> None:
        """Raise ApiError if a rule denies the request.

        If ``report`` is true, record a finding for each rule that would deny it if it were enforced.
        """
        if call.request.method not in {"PUT", "PATCH"} or call.id.type.lower() not in TARGETS:
            return
        violations = list(self._violations(call, kind))
        if denials := [(violation, message) for violation, message in violations if violation.rule.denies]:
            # The pool has not authorized a vault's request yet, and the denial reveals assignments.
            call.permissions.require(
                f"{call.id.type}/write", _stored_id(call, call.engine.find(call.to(call.id)))
            )
            raise _denial(call.id, denials)
        if not report:
            return
        for violation, _ in violations:
            message = f"wrote the resource '{call.id.name}'. {violation}"
            call.report(compat_rules.AZURE_POLICY, message.removesuffix("."))

    def _violations(self, call: ArmCall, kind: ResourceType) -> Iterator[tuple[Violation, str]]:
        """Yield each violation of a rule with the effect Deny, and the assignment's message for it."""
        target = TARGETS[call.id.type.lower()]
        rules = [entry for entry in self._rules() if entry.rule.definition.target is target]
        if not rules or call.id.is_collection:
            return
        stored = call.engine.find(call.to(call.id))
        properties = _properties(call, kind, stored)
        if properties is None:
            return
        facts = ResourceFacts(target, properties, call.request.query["api-version"])
        keys = {call.id.key, _stored_id(call, stored).key}
        for scoped, rule, message in rules:
            if any(map(scoped.applies_to, keys)):
                for violation in evaluate([rule], facts, time.time_ns() // 1_000_000):
                    yield violation, message

    def _rules(self) -> list[_DenyRule]:
        with self._documents.transaction():  # also guards the cache
            current = {}
            for key, version in self._documents.versions(SUBSCRIPTION_KEY, assignments.TYPE).items():
                if version in self._cache:
                    current[version] = self._cache[version]
                else:
                    current[version] = self._decode(key)
            self._cache = current
        return [entry for entries in current.values() for entry in entries]

    def _decode(self, key: str) -> list[_DenyRule]:
        assignment = self._documents.get(key)
        assert assignment
        scoped = assignments.scoped_rules(assignment)
        return [
            _DenyRule(replace(scoped, rules=()), rule, entry["message"])
            for rule, entry in zip(scoped.rules, assignment[assignments.RULES], strict=True)
            if rule.effect is Effect.DENY and not rule.definition.target.is_data_plane
        ]


def _stored_id(call: ArmCall, stored: Document | None) -> ResourceId:
    """A vault that Resource Manager did not create answers in any group, but belongs to one."""
    return ResourceId.parse(stored["id"]) if stored else call.id


def _properties(call: ArmCall, kind: ResourceType, stored: Document | None) -> Document | None:
    """Return the properties that the rules see, or None if the rules do not apply."""
    properties = _properties_of(call.request.json())
    if call.request.method == "PATCH":
        assert kind.patched
        if stored is None or not properties:  # Azure skips these rules if only tags change
            return None
        properties = _properties_of(kind.patched(call))
    if stored:
        properties.pop("createmode", None)  # only a real recovery is exempt
    if CONNECTIONS.lower() in properties:  # read-only, so the provider ignores the request's value
        properties[CONNECTIONS.lower()] = arm_json.field_at(stored, "properties", CONNECTIONS)
    return properties


def _properties_of(resource: Document | None) -> Document:
    properties = arm_json.field_at(resource, "properties")
    if not isinstance(properties, dict):
        return {}
    return dict(arm_json.lowercase(JsonFields(properties)).value)


def _denial(target: ResourceId, denials: list[tuple[Violation, str]]) -> ApiError:
    violations = [violation for violation, _ in denials]
    identifiers = [
        {
            "policyAssignment": {"name": rule.assignment_name, "id": rule.assignment_id},
            "policyDefinition": {"name": rule.definition.display_name, "id": rule.definition.id},
        }
        for rule in (violation.rule for violation in violations)
    ]
    reasons = ",".join(dict.fromkeys(f"'{message}'" for _, message in denials if message))
    cause = f"Reasons: {reasons}" if reasons else f"Policy identifiers: '{json.dumps(identifiers)}'"
    message = f"Resource '{target.name}' was disallowed by policy. {cause}. {' '.join(map(str, violations))}"
    details = [{"type": "PolicyViolation", "info": _info(violation)} for violation in violations]
    return ApiError(403, DENIAL_CODE, message, fields={"target": target.name, "additionalInfo": details})


def _info(violation: Violation) -> Document:
    rule, mismatch = violation.rule, violation.mismatch
    expression = {
        "result": "True",
        "expressionKind": "Field",
        "expression": f"{rule.definition.target}/{mismatch.field.removeprefix('properties.')}",
        "path": mismatch.field,
        **({} if mismatch.actual is None else {"expressionValue": mismatch.actual}),
        "targetValue": mismatch.allowed,
        "operator": "NotEquals",
    }
    return {
        "evaluationDetails": {"evaluatedExpressions": [expression]},
        "policyDefinitionId": rule.definition.id,
        "policyDefinitionName": rule.definition.name,
        "policyDefinitionDisplayName": rule.definition.display_name,
        "policyDefinitionEffect": rule.effect.value,
        "policyAssignmentId": rule.assignment_id,
        "policyAssignmentName": rule.assignment_name,
        "policyAssignmentScope": str(ResourceId.parse(rule.assignment_id).parent),
    }
