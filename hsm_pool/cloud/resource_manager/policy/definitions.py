"""Converts built-in definitions to Resource Manager's JSON, and validates and expands initiatives."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.policy_catalog import DEFINITIONS
from hsm_pool.common.azure import request_schema
from hsm_pool.common.azure.azure_policy.model import (
    DEFINITIONS_PATH,
    Definition,
    Parameter,
    ParameterError,
    Values,
    resolve_parameters,
)
from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.Authorization/policyDefinitions"
INITIATIVE_TYPE: Final = "Microsoft.Authorization/policySetDefinitions"
SUPPORTED: Final = "Only Key Vault's built-in definitions with the effect Audit or Deny are simulated."
REFERENCE_ID: Final = "policyDefinitionReferenceId"
VERSION_FIELDS: Final = ("definitionVersion", "latestDefinitionVersion", "effectiveDefinitionVersion")
_MEMBER: Final = Schema("policyDefinitionId", REFERENCE_ID, "parameters", "groupNames", *VERSION_FIELDS)
_PROPERTIES: Final = Schema(
    *("displayName", "description", "metadata", "policyType", "version", "versions"),
    *("parameters", "policyDefinitionGroups"),
    policyDefinitions=_MEMBER,
)
INITIATIVE_SCHEMA: Final = Schema(values_max=limits.POLICY_BODY_VALUES_MAX, properties=_PROPERTIES)
_DECLARATION: Final = Schema(
    "type", "defaultValue", "allowedValues", "metadata", values_max=limits.POLICY_BODY_VALUES_MAX
)
_VALUE: Final = Schema("value", values_max=limits.POLICY_BODY_VALUES_MAX)
_PARAMETER_TYPES: Final = {name: name for name in ("String", "Integer", "Boolean", "Array")}
_REFERENCE: Final = re.compile(r"\[parameters\('([^']{1,256})'\)\]", re.IGNORECASE)


def built_in(definition_id: str, status: int = 400) -> Definition:
    """Return the definition with this id, or raise ApiError with ``status``."""
    path, _, name = definition_id.lower().rpartition("/")
    if path != DEFINITIONS_PATH.lower() or name not in DEFINITIONS:
        message = f"The policy definition '{definition_id}' could not be found. {SUPPORTED}"
        raise ApiError(status, "PolicyDefinitionNotFound", message)
    return DEFINITIONS[name]


def built_in_document(definition: Definition) -> Document:
    """Return a definition's JSON. Its ``policyRule`` lacks the condition, which is Python code here."""
    parameters = {
        parameter.name: {"type": parameter.type}
        | ({} if parameter.default is None else {"defaultValue": parameter.default})
        | ({"allowedValues": parameter.allowed} if parameter.allowed else {})
        for parameter in definition.parameters
    }
    properties = {
        "displayName": definition.display_name,
        "policyType": "BuiltIn",
        "mode": definition.target.mode,
        "version": definition.version,
        "metadata": {"category": "Key Vault", "version": definition.version},
        "parameters": parameters,
        "policyRule": {"then": {"effect": f"[parameters('{definition.effect_parameter}')]"}},
    }
    return {"id": definition.id, "name": definition.name, "type": TYPE, "properties": properties}


def initiative_document(body: JsonFields) -> Document:
    """Validate an initiative, except for the values that an assignment supplies."""
    properties = body.nested("properties")
    reject_unknown_fields(properties, _PROPERTIES)
    properties.choice("policyType", {"Custom": "", "NotSpecified": ""}, "")
    properties.nested("metadata")
    declared = dict.fromkeys(parameter.name.lower() for parameter in _declarations(properties))
    members = properties.objects("policyDefinitions")
    if not 0 < len(members) <= (maximum := limits.POLICY_INITIATIVE_MEMBERS_MAX):
        raise properties.field_error(f"must have 1 to {maximum} definitions", "policyDefinitions")
    stored: dict[str, Document] = {}
    for number, member in enumerate(members, 1):
        _check_member(member, declared)
        reference_id = member.string(REFERENCE_ID) or str(number)
        if reference_id.lower() in stored:
            raise member.field_error("must be unique", REFERENCE_ID)
        stored[reference_id.lower()] = {**member.value, REFERENCE_ID: reference_id}
    computed = {"policyType": "Custom", "version": properties.string("version") or "1.0.0"}
    return {"properties": {**properties.value, **computed, "policyDefinitions": list(stored.values())}}


def expand(initiative: Document, values: Values) -> Iterator[tuple[str, Definition, Values]]:
    """Yield the reference id, definition and parameter values of each member of a stored initiative."""
    properties = JsonFields(initiative).nested("properties")
    resolved = resolve_parameters(_declarations(properties), values)
    arguments = {name.lower(): value for name, value in resolved.items()}
    for member in properties.objects("policyDefinitions"):
        bound = {name: _substitute(value, arguments) for name, value in parameter_values(member).items()}
        yield member.string(REFERENCE_ID), built_in(member.string("policyDefinitionId")), bound


def parameter_values(owner: JsonFields) -> Values:
    """Return the field ``parameters`` without the ``{"value": ...}`` wrappers."""
    return {name: entry.value.get("value") for name, entry in _parameter_entries(owner, _VALUE)}


def check_version(owner: JsonFields, version: str) -> None:
    """Reject a ``definitionVersion``, such as ``2.*.*``, that excludes the only available version."""
    wanted = (owner.string("definitionVersion") or "*.*.*").partition("-")[0].split(".")
    actual = version.partition("-")[0].split(".")
    if len(wanted) != len(actual) or any(part not in {"*", actual[i]} for i, part in enumerate(wanted)):
        raise owner.field_error(f"must match the available version, {version}", "definitionVersion")


def reject_unknown_fields(fields: JsonFields, schema: Schema) -> None:
    """Raise InvalidField for an unknown field, because it could change what a policy denies."""
    for name in fields.value:
        if name.lower() not in schema.by_lower_name:
            raise fields.field_error("is not supported", name[:64])


def _parameter_entries(owner: JsonFields, schema: Schema) -> Iterator[tuple[str, JsonFields]]:
    parameters = owner.nested("parameters")
    for name in parameters.value:
        content = request_schema.checked(dict(parameters.nested(name).value), schema)
        entry = JsonFields(content, parameters.field(name))
        reject_unknown_fields(entry, schema)
        yield name, entry


def _declarations(properties: JsonFields) -> Iterator[Parameter]:
    for name, entry in _parameter_entries(properties, _DECLARATION):
        if not (kind := entry.choice("type", _PARAMETER_TYPES, "")):
            raise entry.field_error("is required", "type")
        parameter = Parameter(name, kind, allowed=tuple(entry.find("allowedValues", list) or ()))
        if "defaultValue" in entry:
            parameter = replace(parameter, default=parameter.validate(entry.value["defaultValue"]))
        yield parameter


def _check_member(member: JsonFields, declared: Values) -> None:
    reject_unknown_fields(member, _MEMBER)
    definition = built_in(member.string("policyDefinitionId"))
    check_version(member, definition.version)
    values = parameter_values(member)
    deferred = {name.lower() for name, value in values.items() if _substitute(value, declared) != value}
    deferred &= {parameter.name.lower() for parameter in definition.parameters}
    resolve_parameters(
        (parameter for parameter in definition.parameters if parameter.name.lower() not in deferred),
        {name: value for name, value in values.items() if name.lower() not in deferred},
    )


def _substitute(value: Any, arguments: Values) -> Any:
    """Replace references to an initiative's parameters. ``arguments`` has lowercase names."""
    if isinstance(value, list):
        return [_substitute(item, arguments) for item in value]
    if not (isinstance(value, str) and value.startswith("[") and value.endswith("]")):
        return value
    if value.startswith("[["):
        return value[1:]
    if not (match := _REFERENCE.fullmatch(value)):
        message = f"The expression {value[:256]} is not supported. Use a value or [parameters('NAME')]."
        raise ParameterError("InvalidPolicyParameters", message)
    if match[1].lower() not in arguments:
        raise ParameterError("UndefinedPolicyParameter", f"The initiative has no parameter '{match[1]}'.")
    return arguments[match[1].lower()]
