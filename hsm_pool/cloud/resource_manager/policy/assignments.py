"""Validates policy assignments, and reads their rules.

A stored assignment includes its expanded rules. It is therefore complete without its initiative, which a
baseline may lack and a reader may not be allowed to see.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.policy import definitions
from hsm_pool.cloud.resource_manager.policy.definitions import REFERENCE_ID
from hsm_pool.cloud.resource_manager.policy_catalog import DEFINITIONS
from hsm_pool.common.azure.azure_policy.model import AssignedRule, Definition, Values
from hsm_pool.common.azure.azure_policy.pool_policy import ScopedRules
from hsm_pool.common.azure.request_schema import Schema, Unsupported
from hsm_pool.common.azure.resource_ids import (
    GROUP_TYPE,
    SUBSCRIPTION_KEY,
    SUBSCRIPTION_TYPE,
    ResourceId,
    contains,
)
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.Authorization/policyAssignments"
RULES: Final = "mhsmRules"
"""The stored field with each ``rule`` and its non-compliance ``message``."""
RULES_PARAMETER: Final = "mhsm-rules"
"""The query parameter with which a list of assignments includes :data:`RULES`."""
_PROPERTIES: Final = Schema(
    *("policyDefinitionId", "parameters", "scope", "notScopes", "enforcementMode"),
    *("displayName", "description", "metadata", "assignmentType", "instanceId", *definitions.VERSION_FIELDS),
    nonComplianceMessages=Schema("message", REFERENCE_ID),
    overrides=Unsupported("overrides are not simulated; set the effect with a parameter"),
    resourceSelectors=Unsupported("resource selectors are not simulated; use notScopes"),
)
_MISPLACED: Final = Unsupported("it belongs in properties")
SCHEMA: Final = Schema(
    "location",
    "identity",
    values_max=limits.POLICY_BODY_VALUES_MAX,
    properties=_PROPERTIES,
    **dict.fromkeys(
        ("parameters", "notScopes", "enforcementMode", "overrides", "resourceSelectors"), _MISPLACED
    ),
)
_MODES: Final = {mode: mode for mode in ("Default", "DoNotEnforce")}
_SCOPE_RULE: Final = "the subscription, a resource group or a top-level resource"
_MESSAGE_LENGTH_MAX: Final = 1024
RULES_BYTES_MAX: Final = 4 * 1024 * 1024
"""The maximum size of the field :data:`RULES` in all assignments together."""


def assigned(documents: DocumentStore) -> list[ScopedRules]:
    return [scoped_rules(assignment) for assignment in documents.below(SUBSCRIPTION_KEY, TYPE)]


def scoped_rules(assignment: Document) -> ScopedRules:
    """Convert an assignment that has the field :data:`RULES`."""
    return ScopedRules(
        ResourceId.parse(assignment["id"]).parent.key,
        tuple(ResourceId.parse(scope).key for scope in assignment["properties"].get("notScopes", ())),
        tuple(AssignedRule.from_json(entry["rule"], DEFINITIONS) for entry in assignment[RULES]),
    )


def definition_id(properties: JsonFields) -> ResourceId:
    """Return the id of the assigned definition or initiative."""
    segments = [part for part in properties.string("policyDefinitionId").split("/") if part]
    if not segments:
        raise properties.field_error("is required", "policyDefinitionId")
    return ResourceId.from_segments(segments, properties.field("policyDefinitionId"))


def rules_bytes(assignments: Iterable[Document]) -> int:
    return sum(len(json.dumps(entry)) for assignment in assignments for entry in assignment[RULES])


def room_bytes(documents: DocumentStore, replaced: Iterable[Document]) -> int:
    """Return how large the rules may be that take the place of those of the assignments ``replaced``."""
    used = rules_bytes(documents.below(SUBSCRIPTION_KEY, TYPE))
    # Assignments that release 1.1 stored can exceed the limit. They can be changed, but cannot grow.
    return max(RULES_BYTES_MAX - used, 0) + rules_bytes(replaced)


def build(documents: DocumentStore, target: ResourceId, body: JsonFields, bytes_max: int) -> Document:
    """Return the fields to store, or raise ApiError, InvalidField or ParameterError.

    The expansion of an initiative stops as soon as the rules exceed ``bytes_max``.
    """
    properties = body.nested("properties")
    definitions.reject_unknown_fields(properties, _PROPERTIES)
    _check_scopes(target.parent, properties)
    properties.nested("metadata")
    mode = properties.choice("enforcementMode", _MODES, "Default")
    messages = {
        entry.string(REFERENCE_ID).lower(): entry.bounded_string("message", _MESSAGE_LENGTH_MAX)
        for entry in properties.objects("nonComplianceMessages")
    }
    rules = []
    size = 0
    for reference_id, definition, values in _members(documents, properties):
        entry = {
            "rule": definition.assign(str(target), values, enforced=mode == "Default").to_json(),
            "message": messages.get(reference_id.lower()) or messages.get("", ""),
        }
        size += len(json.dumps(entry))
        if size > bytes_max:
            message = (
                f"The expanded rules of all policy assignments must not exceed {RULES_BYTES_MAX:,} bytes. "
                "An initiative's parameter counts once for each member that uses it."
            )
            raise ApiError(409, "QuotaExceeded", message)
        rules.append(entry)
    identity = {"identity": body.value["identity"]} if "identity" in body else {}
    computed = {"scope": str(target.parent), "enforcementMode": mode}
    return {**identity, "properties": {**properties.value, **computed}, RULES: rules}


def _members(documents: DocumentStore, properties: JsonFields) -> Iterable[tuple[str, Definition, Values]]:
    source, values = definition_id(properties), definitions.parameter_values(properties)
    if source.type.lower() != definitions.INITIATIVE_TYPE.lower():
        definition = definitions.built_in(str(source))
        definitions.check_version(properties, definition.version)
        return [("", definition, values)]
    initiative = documents.get(source.key)
    if initiative is None:
        raise initiative_not_found(source, 400)
    definitions.check_version(properties, initiative["properties"]["version"])
    return definitions.expand(initiative, values)


def initiative_not_found(target: ResourceId, status: int) -> ApiError:
    hint = "" if target.subscription else " Only custom initiatives in the subscription are simulated."
    message = f"The policy set definition '{target}' could not be found.{hint}"
    return ApiError(status, "PolicySetDefinitionNotFound", message)


def _check_scopes(scope: ResourceId, properties: JsonFields) -> None:
    if not _is_scope(scope):
        raise ApiError(400, "InvalidPolicyAssignmentScope", f"The scope '{scope}' must be {_SCOPE_RULE}.")
    if text := properties.string("scope"):
        given = ResourceId.parse(text, properties.field("scope"))
        # A vault that Resource Manager did not create answers in any group.
        is_same_resource = scope.root and str(given.pairs[2:]).lower() == str(scope.pairs[2:]).lower()
        if given.key != scope.key and not is_same_resource:
            raise properties.field_error(f"must be the scope in the request's path, {scope}", "scope")
    excluded = properties.strings("notScopes") or []
    if len(excluded) > limits.POLICY_NOT_SCOPES_MAX:
        raise properties.field_error(f"must have at most {limits.POLICY_NOT_SCOPES_MAX} items", "notScopes")
    for text in excluded:
        inner = ResourceId.parse(text, properties.field("notScopes"))
        if not (_is_scope(inner) and contains(scope.key, inner.key)):
            raise properties.field_error(f"'{inner}' must be {_SCOPE_RULE} within '{scope}'", "notScopes")


def _is_scope(scope: ResourceId) -> bool:
    if scope == scope.root:
        return scope.pairs[-2][0] == "providers"
    return bool(scope.subscription) and scope.type in {SUBSCRIPTION_TYPE, GROUP_TYPE}
