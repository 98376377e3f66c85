"""Checks a PUT or PATCH of a vault or Managed HSM against the policy assignments.

As in Azure, the rules see a PUT before defaults are applied, and a PATCH merged with the stored resource.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.policy import assignments
from hsm_pool.cloud.resource_manager.provider import ArmCall
from hsm_pool.common import compat_rules
from hsm_pool.common.azure_policy.model import Effect, ResourceFacts, Target, Violation, evaluate
from hsm_pool.common.resource_ids import SUBSCRIPTION_KEY, ResourceId

DENIAL_CODE: Final = "RequestDisallowedByPolicy"
TARGETS: Final = {target.lower(): target for target in (Target.VAULT, Target.HSM)}
"""By lowercase resource type."""


def check(documents: DocumentStore, call: ArmCall, *, report: bool) -> None:
    """Raise ApiError if a rule denies the request.

    If ``report`` is true, record a finding for each rule that would deny it if it were enforced.
    """
    if call.request.method not in {"PUT", "PATCH"} or call.id.type.lower() not in TARGETS:
        return
    violations = list(_violations(documents, call))
    if denials := [(violation, message) for violation, message in violations if violation.rule.denies]:
        # The pool has not authorized a vault's request yet, and the denial reveals assignments.
        call.permissions.require(
            f"{call.id.type}/write", _stored_id(call, call.engine.find(call.to(call.id)))
        )
        raise _denial(call.id, denials)
    for violation, _ in violations if report else ():
        message = f"wrote the resource '{call.id.name}'. {violation}"
        call.report(compat_rules.AZURE_POLICY, message.removesuffix("."))


def _violations(documents: DocumentStore, call: ArmCall) -> Iterator[tuple[Violation, str]]:
    """Yield each violation of a rule with the effect Deny, and the assignment's message for it."""
    target = TARGETS[call.id.type.lower()]
    rules = [
        (scoped, rule, entry["message"])
        for assignment in documents.below(SUBSCRIPTION_KEY, assignments.TYPE)
        for scoped in [assignments.scoped_rules(assignment)]
        for rule, entry in zip(scoped.rules, assignment[assignments.RULES], strict=True)
        if rule.definition.target is target and rule.effect is Effect.DENY
    ]
    if not rules or call.id.is_collection:
        return
    stored, body = call.engine.find(call.to(call.id)), _merge({}, call.request.json())
    if call.request.method == "PATCH":
        if stored is None or not body.get("properties"):  # Azure skips these rules if only tags change
            return
        body = _merge(_merge({}, stored), body)
    properties = body["properties"] if isinstance(body.get("properties"), dict) else {}
    if stored:
        properties.pop("createmode", None)  # only a real recovery is exempt
    facts = ResourceFacts(target, properties, call.request.query["api-version"])
    keys = {call.id.key, _stored_id(call, stored).key}
    for scoped, rule, message in rules:
        if any(map(scoped.applies_to, keys)):
            yield from ((found, message) for found in evaluate([rule], facts, time.time_ns() // 1_000_000))


def _stored_id(call: ArmCall, stored: Document | None) -> ResourceId:
    """A vault that Resource Manager did not create answers in any group, but belongs to one."""
    return ResourceId.parse(stored["id"]) if stored else call.id


def _merge(base: Any, patch: Any, depth: int = 0) -> Any:
    """Merge objects as the providers do: names ignore case, and null or "" means absent."""
    if not isinstance(patch, dict) or depth > limits.REST_BODY_DEPTH_MAX:
        return patch
    merged = dict(base) if isinstance(base, dict) else {}
    for name, value in patch.items():
        if value not in (None, ""):
            merged[name.lower()] = _merge(merged.get(name.lower()), value, depth + 1)
    return merged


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
