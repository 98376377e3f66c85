"""Validates the ``azure_policy`` and ``policy_assignments`` sections of a seed."""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.cloud.resource_manager import policy_catalog
from hsm_pool.common.azure.azure_policy.model import MAX_PARAMETER_INTEGER, Parameter, ParameterError
from hsm_pool.common.azure.resource_ids import ResourceId, contains
from hsm_pool.seed.document import Node
from hsm_pool.seed.model import POLICY_PRESETS, PolicyAssignment, PolicyMember

_MEMBER_FIELDS: Final = ("definition", "parameters")
_FIELDS: Final = (*_MEMBER_FIELDS, "definitions", "scope", "not_scopes", "enforce")
_NAME: Final = re.compile(r"[A-Za-z0-9][-A-Za-z0-9_.]{0,63}")


def assignments(sections: Mapping[str, Node]) -> tuple[PolicyAssignment, ...]:
    found: dict[str, PolicyAssignment] = {}
    if node := sections.get("azure_policy"):
        chosen = preset(node.choice(POLICY_PRESETS), node.where)
        found[chosen.name.lower()] = chosen
    entries = sections["policy_assignments"].entries() if "policy_assignments" in sections else {}
    for name, entry in entries.items():
        if not _NAME.fullmatch(name):
            raise entry.name_error("a name must have 1-64 letters, digits, hyphens, underscores and periods")
        if name.lower() in found:
            raise entry.name_error("duplicate policy assignment; names are case-insensitive")
        if len(found) == limits.POLICY_ASSIGNMENTS_MAX:
            raise entry.name_error(f"a seed must have at most {len(found)} policy assignments")
        found[name.lower()] = _assignment(name, entry)
    return tuple(found.values())


def preset(name: str, where: str) -> PolicyAssignment:
    """Return the assignment for one of ``POLICY_PRESETS``."""
    return PolicyAssignment(
        where,
        policy_catalog.LANDING_ZONE_ASSIGNMENT,
        tuple((definition.id, values) for definition, values in policy_catalog.LANDING_ZONE),
        policy_catalog.LANDING_ZONE_INITIATIVE,
        enforced=POLICY_PRESETS[name],
    )


def _assignment(name: str, node: Node) -> PolicyAssignment:
    fields = node.fields(_FIELDS)
    if listed := fields.get("definitions"):
        if not fields.keys().isdisjoint(_MEMBER_FIELDS):
            raise listed.error("cannot be combined with definition or parameters")
        if not 0 < len(listed.items()) <= limits.POLICY_INITIATIVE_MEMBERS_MAX:
            raise listed.error(f"must have 1 to {limits.POLICY_INITIATIVE_MEMBERS_MAX} items")
        members = tuple(_member(item, item.fields(_MEMBER_FIELDS)) for item in listed.items())
    else:
        members = (_member(node, fields),)
    scope = _scope(fields["scope"]) if "scope" in fields else ""
    excluded = fields["not_scopes"].items() if "not_scopes" in fields else []
    return PolicyAssignment(
        node.where,
        name,
        members,
        name if listed else "",
        enforced="enforce" not in fields or fields["enforce"].flag(),
        scope=scope,
        not_scopes=tuple(_scope(item, within=scope) for item in excluded),
    )


def _member(node: Node, fields: Mapping[str, Node]) -> PolicyMember:
    if "definition" not in fields:
        raise node.error("must have definition")
    wanted = " ".join(fields["definition"].text().lower().split())  # a pasted name may have no-break spaces
    for definition in policy_catalog.DEFINITIONS.values():
        if wanted in {definition.name, definition.id.lower(), definition.display_name.lower()}:
            break
    else:
        problem = "must be the GUID or display name of a supported built-in definition"
        names = {each.display_name.lower(): each.display_name for each in policy_catalog.DEFINITIONS.values()}
        if close := difflib.get_close_matches(wanted[:200], names, 1):
            problem += f'; did you mean "{names[close[0]]}"?'
        raise fields["definition"].error(problem, "mhsm help policy-rules")
    declared = {parameter.name: parameter for parameter in definition.parameters}
    given = fields["parameters"].fields(declared) if "parameters" in fields else {}
    values = {name: _value(item, declared[name]) for name, item in given.items()}
    try:
        definition.assign("", values)
    except ParameterError as error:
        raise fields.get("parameters", node).error(str(error).removesuffix(".")) from None
    return definition.id, values


def _value(node: Node, parameter: Parameter) -> Any:
    if node.is_mapping:
        raise node.error("must be the value itself: write NAME: VALUE, not Azure's NAME: {value: VALUE}")
    match parameter.type:
        case "Integer":
            return node.number(0, MAX_PARAMETER_INTEGER)
        case "Boolean":
            return node.flag()
        case "Array" if not node.is_null:
            return [item.text() for item in node.items()]
    return node.text()


def _scope(node: Node, within: str = "") -> str:
    with node.checking():
        scope = ResourceId.from_segments([part for part in node.text().split("/") if part], "the scope")
    match str(scope).lower().split("/")[1:] if node.text().startswith("/") else None:
        case ["vaults", _]:
            return str(scope).lower()
        case [] | ["resourcegroups", _] | ["resourcegroups", _, "providers", _, _, _]:
            if not contains(within.lower(), str(scope).lower()):
                raise node.error("must be within the assignment's scope")
            return str(scope)
    raise node.error(
        "must be /, /vaults/NAME, /resourceGroups/NAME, or /resourceGroups/NAME/providers/TYPE/NAME"
    )
