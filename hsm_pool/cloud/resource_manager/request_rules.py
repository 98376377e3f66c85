"""Checks the compatibility rules that apply to several resource types, before a request's handler runs."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.deployments import access
from hsm_pool.cloud.resource_manager.provider import ArmCall
from hsm_pool.cloud.tenant.directory import APPLICATION, GROUP, Directory
from hsm_pool.common.azure import action_patterns, compat_rules, microsoft_applications
from hsm_pool.common.azure.arm_json import folded, lowercase
from hsm_pool.common.azure.compat_rules import CompatRule
from hsm_pool.common.azure.directory_ids import is_generated
from hsm_pool.common.azure.placeholder_text import contains_placeholder
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField

_Violation = tuple[CompatRule, str, ApiError | None]
_VAULTS: Final = "microsoft.keyvault/vaults"
_HSMS: Final = "microsoft.keyvault/managedhsms"
_RESERVED_IN_TAGS: Final = re.compile(r"[<>%&\\?/\x00-\x1f\x7f]")
_UNRESTRICTED_TAG_PREFIXES: Final = ("hidden", "link")
_FIRST_SUPPORTED_VERSION: Final = "2026-02-01"
_DATE: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")


def check(call: ArmCall, action: str, directory: Directory) -> None:
    """Report the violations of a request that needs the RBAC action ``action``.

    Raises:
        ApiError: The request violates an enforced rule.
    """
    violations = list(_withdrawn_action(call, action))
    if call.request.method in {"PUT", "PATCH"}:
        with suppress(InvalidField):  # the handler rejects a malformed body with its own message
            violations.extend(_in_body(call, directory))
    for rule, message, error in violations:
        # The pool authorizes some types later. A caller that it will deny must learn nothing from the error.
        rejects = error and call.engine.compat.enforces(rule) and call.permissions.allows(action, call.id)
        call.report(rule, message, error if rejects else None)


def _withdrawn_action(call: ArmCall, action: str) -> Iterator[_Violation]:
    if call.permissions.caller.is_owner or not action.lower().startswith("microsoft.resources/deployments/"):
        return
    withdrawn = [
        action_patterns.allows(grant.get("withdrawnActions", ()), (), action)
        for grant in call.permissions.at(call.id)
        if action_patterns.allows(grant["actions"], grant["notActions"], action)
    ]
    if withdrawn and all(withdrawn):
        message = f"relied on the role Key Vault Reader for {action}"
        yield compat_rules.READER_DEPLOYMENTS, message, call.permissions.denial(action, call.id)


def _in_body(call: ArmCall, directory: Directory) -> Iterator[_Violation]:
    kind = call.id.type.lower()
    body = lowercase(JsonFields(call.request.json()))
    properties = folded(body, "properties")
    if not kind.startswith((f"{_VAULTS}/", f"{_HSMS}/")):  # keys and secrets have the data plane's tags
        yield from _tag_names(call, properties if kind == "microsoft.resources/tags" else body)
    if kind == "microsoft.authorization/roleassignments":
        yield from _role_principal(properties, directory)
    if kind in {_VAULTS, _HSMS, f"{_VAULTS}/accesspolicies"} and not call.id.key.endswith("policies/remove"):
        policies = [lowercase(policy).string("objectid") for policy in properties.objects("accesspolicies")]
        for principal_id in dict.fromkeys([*policies, *(properties.strings("initialadminobjectids") or ())]):
            if mistake := _mistaken_id(principal_id, directory):
                name = (call.id.root or call.id).name
                yield compat_rules.OBJECT_ID, f"granted access to {name} to {mistake}", None
    yield from _placeholders(call, properties)
    version = _DATE.match(call.request.query["api-version"])
    if kind in {_VAULTS, _HSMS} and version and version[0] < _FIRST_SUPPORTED_VERSION:
        yield compat_rules.RETIRING_API_VERSION, f"used api-version {version[0]} for {call.id.type}", None


def _placeholders(call: ArmCall, properties: JsonFields) -> Iterator[_Violation]:
    """Deployments omit such grants, but other clients store them."""
    if call.id.key.endswith("/accesspolicies/remove"):
        return
    for name in access.controlling_properties(call.id.type.lower()):
        if contains_placeholder(json.dumps(properties.value.get(name.lower()))):
            resource = str(call.id).rpartition("/providers/")[2]
            yield compat_rules.PLACEHOLDER, f"used a placeholder in {name} of {resource}", None


def _tag_names(call: ArmCall, body: JsonFields) -> Iterator[_Violation]:
    for name in body.nested("tags").value:
        if _RESERVED_IN_TAGS.search(name) and not name.lower().startswith(_UNRESTRICTED_TAG_PREFIXES):
            error = ApiError(400, "InvalidTagNameCharacters", "A tag name has a reserved character.")
            yield compat_rules.TAG_NAMES, f"gave {call.id.name} the tag '{name}'", error
            return


def _role_principal(properties: JsonFields, directory: Directory) -> Iterator[_Violation]:
    """An id that the directory never issued may be that of a production principal, and is accepted."""
    principal_id, declared = properties.string("principalid"), properties.string("principaltype").lower()
    is_group = directory.get(GROUP, principal_id) is not None
    if is_group or directory.by_object_id(principal_id):
        actual = "Group" if is_group else "ServicePrincipal"
        if declared not in {"", actual.lower()}:
            message = f"assigned a role to {principal_id} with a principalType other than {actual}"
            error = ApiError(400, "UnmatchedPrincipalType", f"The principal has the type '{actual}'.")
            yield compat_rules.PRINCIPAL_TYPE, message, error
    elif (mistake := _mistaken_id(principal_id, directory)) or is_generated(principal_id):
        message = f"assigned a role to {mistake or f'{principal_id}, which was deleted'}"
        if directory.get(APPLICATION, principal_id):
            error = ApiError(400, "PrincipalTypeNotSupported", "An application cannot have a role.")
            yield compat_rules.ROLE_PRINCIPAL, message, error
        elif declared:  # Azure then allows for a new principal that has not been replicated yet
            yield compat_rules.OBJECT_ID, message, None
        else:
            error = ApiError(400, "PrincipalNotFound", f"Principal {principal_id} does not exist.")
            yield compat_rules.ROLE_PRINCIPAL, message, error


def _mistaken_id(guid: str, directory: Directory) -> str:
    """Describe an id that the tenant knows but that is not a principal's object id; otherwise return ""."""
    if directory.by_object_id(guid):
        return ""
    if microsoft := microsoft_applications.BY_ID.get(guid.lower()):
        return f"the application ID of {microsoft.name} instead of its object ID"
    if principal := directory.by_client_id(guid):
        return f"the client ID of {principal.display_name}, whose object ID is {principal.object_id}"
    if application := directory.application(guid) or directory.get(APPLICATION, guid):
        return f"the app registration {application['displayName']} instead of its service principal"
    return ""
