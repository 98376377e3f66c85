"""Renders an access report as text or JSON, or its suggestions as az commands, Bicep or a seed."""

from __future__ import annotations

import hashlib
import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import PurePath
from typing import Any, Final

import yaml

from hsm_pool import limits
from hsm_pool.client.command_lines import join, quote
from hsm_pool.common.guids import GUID
from hsm_pool.partition.core.access import roles, vault_access
from hsm_pool.tools.access_report.report import (
    PrincipalReport,
    Rate,
    Report,
    ResourceReport,
    UnusedGrant,
    label,
)
from hsm_pool.tools.access_report.usage import VAULT

FORMATS: Final = ("text", "json", "az", "bicep", "seed")
_BY_SUFFIX: Final = {".json": "json", ".sh": "az", ".bicep": "bicep", ".yaml": "seed", ".yml": "seed"}
_UNSAFE_IN_ROLE_NAME: Final = re.compile(r"[^0-9A-Za-z ._()-]")
_NAME_LENGTH_MAX: Final = 64

Suggestion = tuple[PrincipalReport, ResourceReport]


def format_of(path: PurePath) -> str:
    """Return the format that a file's extension selects."""
    return _BY_SUFFIX.get(path.suffix.lower(), "text")


def render(report: Report, form: str, *, exact: bool = False) -> list[str]:
    """Return lines without control characters. With ``exact``, az and Bicep create custom roles."""
    if form == "json":
        return json.dumps(report, indent=2).splitlines()
    notes = [report["coverage"], *caveats(report, form)]
    supported = [pair for pair in _suggestions(report) if not _obstacle(report, form, *pair)]
    match form:
        case "az":
            lines = [*(f"# {note}" for note in notes), *_az(supported, exact)]
        case "bicep":
            lines = [*(f"// {note}" for note in notes), *_bicep(supported, exact)]
        case "seed":
            lines = [*(f"# {note}" for note in notes), *_seed(supported)]
        case _:
            lines = [*_text(report), *notes]
    return list(map(printable, lines))


def to_bytes(lines: Iterable[str]) -> bytes:
    return "".join(f"{line}\n" for line in lines).encode()


def printable(line: str) -> str:
    """Escape control characters, with which a name could end a comment or alter a terminal."""
    return "".join(character if character.isprintable() else ascii(character)[1:-1] for character in line)


def caveats(report: Report, form: str) -> list[str]:
    """Return what the report lacks, and the suggestions that a format cannot express."""
    return [
        *(f"Incomplete: {gap}" for gap in report["incomplete"]),
        *(f"Warning: {warning}" for warning in report["warnings"]),
        *(
            f"Omitted: {principal['name']} on {label(resource)}: {obstacle}"
            for principal, resource in _suggestions(report)
            if (obstacle := _obstacle(report, form, principal, resource))
        ),
    ]


def _suggestions(report: Report) -> Iterator[Suggestion]:
    for principal in report["principals"]:
        yield from ((principal, resource) for resource in principal["resources"] if resource["used"])


def _obstacle(report: Report, form: str, principal: PrincipalReport, resource: ResourceReport) -> str:
    if form in {"az", "bicep"} and not GUID.fullmatch(principal["id"]):
        return "a client certificate has no object ID in Azure; use the seed format"
    if form == "bicep" and resource["type"] != VAULT:
        return "a template cannot assign the local roles of a Managed HSM; use the az format"
    if form == "seed" and resource["type"] != VAULT and resource["name"] != report["managed_hsm"]:
        return "a seed applies only to the first Managed HSM; use the az format"
    return ""


def short_action(action: str) -> str:
    return action.replace(roles.PREFIX, "").replace(vault_access.PREFIX, "")


def describe_rate(rate: Rate) -> str:
    copies = rate["throttled_copies"]
    return (
        f"{copies:,} {'copy' if copies == 1 else 'copies'} of this program would be throttled "
        f"({rate['operations']}: {rate['peak_units']:,} of {rate['limit_units']:,} units in "
        f"{limits.THROTTLING_WINDOW_SECONDS:g} s)"
    )


def describe_grant(grant: UnusedGrant) -> str:
    hsm = f" of {grant['managed_hsm']}" if grant["managed_hsm"] else ""
    group = f", through {grant['group']}" if grant["group"] else ""
    return f"{grant['grant']} at {grant['scope']}{hsm}{group}"


def facts(resource: ResourceReport) -> dict[str, list[str]]:
    """Return the titled lines that describe a resource in the text format and in the console."""
    rates = sorted(resource["rates"], key=lambda rate: rate["throttled_copies"])
    sections = {
        "used": [f"{short_action(action)} ({calls:,})" for action, calls in resource["used"].items()],
        "denied": [f"{short_action(action)} ({calls:,})" for action, calls in resource["denied"].items()],
        "built-in roles": list(resource["built_in_roles"]),
        "exact role": list(resource["used"]) if resource["built_in_roles"] else [],
        "access policy": resource["access_policy"],
        "peak rate": list(map(describe_rate, rates[:1])),
    }
    return {title: lines for title, lines in sections.items() if lines}


def _text(report: Report) -> Iterator[str]:
    if not any(principal["resources"] for principal in report["principals"]):
        yield "No data plane requests were recorded."
    for principal in report["principals"]:
        yield principal["name"]
        for resource in principal["resources"]:
            yield f"  {label(resource)}"
            for title, lines in facts(resource).items():
                yield from (f"    {'' if index else title:<16}{line}" for index, line in enumerate(lines))
        if principal["unused_grants"]:
            yield "  unused grants"
            yield from (f"    {describe_grant(grant)}" for grant in principal["unused_grants"])
        yield ""


def _scope(resource: ResourceReport) -> str:
    if resource["type"] == VAULT:
        return roles.vault_scope(resource["name"])
    only_keys = all(action.startswith(f"{roles.PREFIX}keys/") for action in resource["used"])
    return "/keys" if only_keys else roles.WHOLE_POOL


def _role_name(principal: PrincipalReport, resource: ResourceReport) -> str:
    """Return a unique name without special characters: az reads a file for "=@", even inside quotes."""
    name = _UNSAFE_IN_ROLE_NAME.sub("_", principal["name"])[:_NAME_LENGTH_MAX]
    if name != principal["name"]:
        name += " " + hashlib.sha256(ascii(principal["name"]).encode()).hexdigest()[:8]
    return f"Access of {name} to {label(resource)}"


def _permissions(resource: ResourceReport) -> dict[str, list[str]]:
    """Return an access policy in Azure's form, such as {"keys": ["wrapKey"]}."""
    by_kind = defaultdict(list)
    for permission in resource["access_policy"]:
        kind, _, name = permission.partition("/")
        by_kind[kind].append(name.replace("wrapkey", "wrapKey"))
    return by_kind


def _az(suggestions: list[Suggestion], exact: bool) -> Iterator[str]:
    yield "# The object IDs are the simulator's. Replace them before you run this on Azure."
    yield "set -eu"
    previous = None
    for principal, resource in suggestions:
        if principal is not previous:
            yield from ("", f"# {principal['name']}", f"principal={quote(principal['id'])}")
            previous = principal
        commands = _az_vault if resource["type"] == VAULT else _az_hsm
        yield from commands(resource, _role_name(principal, resource) if exact else "")


def _az_vault(resource: ResourceReport, custom_role: str) -> Iterator[str]:
    vault = quote(resource["name"])
    if permissions := _permissions(resource):
        options = (f"--{kind[:-1]}-permissions {join(names)}" for kind, names in permissions.items())
        yield f'az keyvault set-policy --name {vault} --object-id "$principal" {" ".join(options)}'
    if not resource["built_in_roles"]:
        return
    yield f'scope="$(az keyvault show --name {vault} --query id --output tsv)"'
    if custom_role:
        definition = {"Name": custom_role, "DataActions": list(resource["used"]), "AssignableScopes": ["$"]}
        argument = '"$scope"'.join(map(quote, json.dumps(definition).rsplit("$", 1)))
        yield f"az role definition create --role-definition {argument}"
    for role in [custom_role] if custom_role else resource["built_in_roles"]:
        yield (
            f'az role assignment create --role {quote(role)} --scope "$scope" '
            '--assignee-object-id "$principal" --assignee-principal-type ServicePrincipal'
        )


def _az_hsm(resource: ResourceReport, custom_role: str) -> Iterator[str]:
    hsm = f"--hsm-name {quote(resource['name'])}"
    if custom_role:
        definition = json.dumps({"roleName": custom_role, "dataActions": list(resource["used"])})
        yield f"az keyvault role definition create {hsm} --role-definition {quote(definition)}"
    for role in [custom_role] if custom_role else resource["built_in_roles"]:
        yield (
            f"az keyvault role assignment create {hsm} --role {quote(role)} "
            f'--scope {_scope(resource)} --assignee-object-id "$principal"'
        )


def _quote_bicep(text: str) -> str:
    return "'" + printable(text).replace("\\", "\\\\").replace("'", "\\'").replace("${", "\\${") + "'"


def _bicep(suggestions: list[Suggestion], exact: bool) -> Iterator[str]:
    parameters: dict[str, str] = {}
    by_vault = defaultdict(list)
    for principal, resource in suggestions:
        by_vault[resource["name"], resource["resource_group"].lower()].append((principal, resource))
        if principal["id"] not in parameters:
            parameters[principal["id"]] = parameter = f"principal{len(parameters) + 1}"
            description = f"The object ID of {principal['name']}. The default is valid only in the simulator."
            yield from ("", f"@description({_quote_bicep(description)})")
            yield f"param {parameter} string = {_quote_bicep(principal['id'])}"
    groups = sorted({group for _, group in by_vault if group})
    if groups:
        yield from ("", f"// Deploy this file to each of these resource groups: {', '.join(groups)}")
    for number, ((name, group), entries) in enumerate(sorted(by_vault.items()), start=1):
        vault = f"vault{number}"
        in_group = f"if (resourceGroup().name =~ {_quote_bicep(group)}) " if group and len(groups) > 1 else ""
        yield from ("", f"resource {vault} 'Microsoft.KeyVault/vaults@2023-07-01' existing = {{")
        yield from (f"  name: {_quote_bicep(name)}", "}")
        for symbol, kind, body in _bicep_resources(vault, entries, parameters, exact):
            yield from ("", *f"resource {symbol} '{kind}' = {in_group}{_bicep_value(body)}".split("\n"))


def _bicep_resources(
    vault: str, entries: list[Suggestion], parameters: dict[str, str], exact: bool
) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield the symbol, type and body of each resource. The strings in a body are Bicep expressions."""
    definitions, policies = "Microsoft.Authorization/roleDefinitions", []
    properties: dict[str, Any]
    for principal, resource in entries:
        parameter = parameters[principal["id"]]
        symbol = vault + parameter.capitalize()
        if permissions := _permissions(resource):
            quoted = {kind: list(map(_quote_bicep, names)) for kind, names in permissions.items()}
            policies.append({"tenantId": "tenant().tenantId", "objectId": parameter, "permissions": quoted})
        guids = {name.replace(" ", ""): f"'{guid}'" for name, guid in resource["built_in_roles"].items()}
        if exact and guids:
            properties = {
                "roleName": _quote_bicep(_role_name(principal, resource)),
                "assignableScopes": ["resourceGroup().id"],
                "permissions": [{"dataActions": list(map(_quote_bicep, resource["used"]))}],
            }
            body = {"name": f"guid({vault}.id, {parameter})", "properties": properties}
            yield f"{symbol}Role", f"{definitions}@2022-04-01", body
            guids = {"Assignment": f"{symbol}Role.name"}
        for suffix, guid in guids.items():
            role = f"subscriptionResourceId('{definitions}', {guid})"
            properties = {"principalId": parameter, "roleDefinitionId": role}
            body = {
                "name": f"guid({vault}.id, {parameter}, {guid})",
                "scope": vault,
                "properties": properties,
            }
            yield symbol + suffix, "Microsoft.Authorization/roleAssignments@2022-04-01", body
    if policies:
        body = {"parent": vault, "name": "'add'", "properties": {"accessPolicies": policies}}
        yield f"{vault}Policies", "Microsoft.KeyVault/vaults/accessPolicies@2023-07-01", body


def _bicep_value(value: str | list[Any] | dict[str, Any]) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, list):
        brackets, items = "[]", list(map(_bicep_value, value))
    else:
        brackets, items = "{}", [f"{name}: {_bicep_value(item)}" for name, item in value.items()]
    return "\n".join([brackets[0], *items]).replace("\n", "\n  ") + "\n" + brackets[1]


def _seed(suggestions: list[Suggestion]) -> list[str]:
    vaults: dict[str, Any] = {}
    assignments = []
    for principal, resource in suggestions:
        name = principal["seed_name"] or principal["id"]
        if resource["access_policy"]:
            vault = vaults.setdefault(resource["name"], {"access_policies": {}})
            vault["access_policies"][name] = resource["access_policy"]
        assignments += [
            {"principal": name, "role": role, "scope": _scope(resource)}
            for role in resource["built_in_roles"]
        ]
    names = sorted({principal["seed_name"] for principal, _ in suggestions} - {""})
    sections = {"principals": names, "vaults": vaults, "role_assignments": assignments}
    seed = {section: content for section, content in sections.items() if content}
    return yaml.safe_dump(seed, sort_keys=False).splitlines()
