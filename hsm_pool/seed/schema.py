"""Validates a whole seed, including its vaults, principals and role assignments.

It also checks that no name is used twice.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.common.guids import GUID
from hsm_pool.data_directory import development_client
from hsm_pool.partition.core.access import conditions, roles
from hsm_pool.partition.core.access.vault_access import PERMISSIONS, VAULT_ROLES
from hsm_pool.seed import document, mistakes, object_schema, secret_files
from hsm_pool.seed.document import Node
from hsm_pool.seed.model import (
    Certificate,
    ExtendedRegion,
    InvalidSeed,
    Issuer,
    Key,
    Object,
    PolicyAssignment,
    Principal,
    RoleAssignment,
    Seed,
    Template,
    Vault,
)
from hsm_pool.seed.object_schema import Files

Source = str | os.PathLike[str] | Mapping[str, Any]

_VAULT_NAME: Final = re.compile(r"(?=.{3,24}$)[a-z](-?[0-9a-z])+")
_VAULT_FIELDS: Final = (
    *("secrets", "secrets_file", "keys", "certificates"),
    *("recoverable_days", "purge_protection", "access_policies"),
)
_SECTIONS: Final = ("vaults", "keys", "principals", "role_assignments", "deployments", "issuers")
_POLICY_FIELDS: Final = ("azure_policy", "policy_assignments")
_CLIENT: Final = re.compile(rf"client/{development_client.PRINCIPAL_NAME.pattern}")
_BUILT_IN_PRINCIPALS: Final = (development_client.NAME, "administrator")
_ROLES: Final = {
    "Managed HSM ": {role.role_definition_id: role.role_name for role in roles.BUILT_IN_ROLES.values()},
    "Key Vault ": {role.role_definition_id: role.role_name for role in VAULT_ROLES.values()},
}


def load(source: Source) -> Seed:
    """Read and validate a seed, given as a file path or a mapping.

    Relative paths in a seed file are resolved against that file's directory. Relative paths in a mapping are
    resolved against the current directory.
    """
    if isinstance(source, Mapping):
        return _seed(document.parse_mapping(source), Files(Path()), "seed")
    path = Path(source)
    try:
        content = object_schema.read_start(path, secret_files.FILE_BYTES_MAX + 1)
    except OSError as error:
        raise InvalidSeed(f"{path}: {error.strerror}") from None
    return _seed(document.parse_file(content, str(path)), Files(path.parent), str(path))


def with_policy_preset(seed: Seed | None, name: str) -> Seed:
    """Return a seed whose ``azure_policy`` is ``name``, one of ``POLICY_PRESETS``."""
    from hsm_pool.seed import policy_schema

    seed, preset = seed or load({}), policy_schema.preset(name, name)
    others = (policy for policy in seed.policies if policy.name.lower() != preset.name.lower())
    return replace(seed, policies=(preset, *others))


def _seed(root: Node, files: Files, source: str) -> Seed:
    fields = root.fields((*_SECTIONS, *_POLICY_FIELDS, "extended_region"))
    principals = _principals(fields["principals"]) if "principals" in fields else {}
    vaults: dict[str, Vault] = {}
    objects: list[Object] = []
    for name, node in _entries(fields, "vaults").items():
        vault = _vault(node, name.lower(), principals)
        if vault.name in vaults:
            raise node.name_error("duplicate vault; names are case-insensitive")
        if len(vaults) == limits.VAULTS_MAX:
            raise node.name_error(f"too many vaults: a pool holds at most {limits.VAULTS_MAX} vaults")
        vaults[vault.name] = vault
        objects += _vault_objects(node.entries(), vault.name, files)
    objects += (
        object_schema.versions(object_schema.key, node, "", name, files)
        for name, node in _entries(fields, "keys").items()
    )
    _check_names(objects)
    assignments: dict[tuple[str, str, str], RoleAssignment] = {}
    if "role_assignments" in fields:
        for node in fields["role_assignments"].items():
            new = _role_assignment(node, principals)
            grant = (
                new.principal.principal_id or new.principal.name,
                new.role_definition_id,
                new.scope.lower(),
            )
            if assignments.setdefault(grant, new) is not new:
                raise node.error(
                    "duplicate role assignment: the principal already has this role at this scope"
                )
    templates: tuple[Template, ...] = ()
    if "deployments" in fields:
        from hsm_pool.seed import template_schema  # most seeds do not need the template language

        templates = template_schema.templates(fields["deployments"], files)
    policies: tuple[PolicyAssignment, ...] = ()
    if not fields.keys().isdisjoint(_POLICY_FIELDS):
        from hsm_pool.seed import policy_schema

        policies = policy_schema.assignments(fields)
    issuers: tuple[Issuer, ...] = ()
    if "issuers" in fields:
        from hsm_pool.seed import issuer_schema  # slow: it imports the JOSE library

        issuers = issuer_schema.issuers(fields["issuers"], files)
    return Seed(
        vaults=tuple(vaults.values()),
        objects=tuple(objects),
        principals=tuple(principals.values()),
        role_assignments=tuple(assignments.values()),
        warnings=mistakes.limit_warnings(root.warnings, source),
        templates=templates,
        policies=policies,
        issuers=issuers,
        extended_region=_extended_region(fields.get("extended_region")),
    )


def _extended_region(node: Node | None) -> ExtendedRegion | None:
    if node is None:
        return None
    from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION, location_name
    from hsm_pool.cloud.resource_manager.providers.subscription import REGIONS  # slow to import

    name = location_name(node.text())
    if name == location_name(DEFAULT_LOCATION) or name not in map(location_name, REGIONS):
        raise node.error("must be the name of an Azure region, such as uksouth")
    return ExtendedRegion(node.where, name)


def _entries(fields: Mapping[str, Node], name: str) -> dict[str, Node]:
    return fields[name].entries() if name in fields else {}


def _vault(node: Node, name: str, principals: Mapping[str, Principal]) -> Vault:
    if not _VAULT_NAME.fullmatch(name):
        raise node.name_error(
            "a vault name must be 3-24 letters, digits and single hyphens, start with a letter and not end "
            "with a hyphen"
        )
    fields = node.fields(_VAULT_FIELDS)
    days, protection = fields.get("recoverable_days"), fields.get("purge_protection")
    policies = tuple(
        (_principal(entry, principal, principals), tuple(item.choice(PERMISSIONS) for item in entry.items()))
        for principal, entry in _entries(fields, "access_policies").items()
    )
    return Vault(
        node.where,
        name,
        days.number(limits.RECOVERABLE_DAYS_MIN, limits.RECOVERABLE_DAYS_MAX) if days else None,
        protection.flag() if protection else None,
        policies if "access_policies" in fields else None,
    )


def _vault_objects(fields: Mapping[str, Node], vault: str, files: Files) -> Iterator[Object]:
    if "secrets_file" in fields:
        yield from object_schema.secrets_in_file(fields["secrets_file"], vault, files)
    for name, node in _entries(fields, "secrets").items():
        yield object_schema.versions(object_schema.secret, node, vault, name, files)
    for name, node in _entries(fields, "keys").items():
        yield object_schema.versions(object_schema.key, node, vault, name, files)
    for name, node in _entries(fields, "certificates").items():
        yield object_schema.versions(object_schema.certificate, node, vault, name, files)


def _check_names(objects: list[Object]) -> None:
    """Check that object names are unique, and that no vault or Managed HSM has too many objects.

    A certificate also reserves its name for its backing key and secret.
    """
    used: dict[tuple[str, str, str], Object] = {}
    counts: Counter[str] = Counter()
    for item in objects:
        entry = item.entry
        own = "key" if isinstance(item, Key) else "secret"
        for kind in ("certificate", "key", "secret") if isinstance(item, Certificate) else (own,):
            earlier = used.setdefault((entry.vault, kind, entry.name.lower()), item)
            if earlier is not item:
                raise InvalidSeed(
                    f"{entry.where}: the name is already used at {earlier.entry.where}",
                    "names are case-insensitive, and a certificate also uses its name for a key and secret",
                )
            counts[entry.vault] += 1
        maximum = limits.VAULT_OBJECTS_MAX if entry.vault else limits.KEYS_MAX
        if counts[entry.vault] > maximum:
            holder = "a vault" if entry.vault else "the Managed HSM"
            raise InvalidSeed(f"{entry.where}: too many objects: {holder} holds at most {maximum} objects")


def _principals(node: Node) -> dict[str, Principal]:
    """Validate a seed's ``principals`` field, which is a list of names or maps names to optional ids."""
    named = [(item.text(), item) for item in node.items()] if node.is_list else node.entries().items()
    found: dict[str, Principal] = {}
    for name, entry in named:
        if not development_client.PRINCIPAL_NAME.fullmatch(name) or GUID.fullmatch(name):
            raise entry.name_error("a principal's name must have 1-64 ASCII letters, digits or hyphens")
        if name in found:
            raise entry.name_error("duplicate principal")
        given = None if node.is_list else entry.fields(("id",)).get("id")
        principal_id = _principal_id(given.text()) if given else ""
        if given and not principal_id:
            raise given.error("a principal's id must be a GUID or have the form client/NAME")
        found[name] = Principal(entry.where, name, principal_id)
    return found


def _principal_id(text: str) -> str:
    """Normalize a principal id, which is a GUID or client/NAME. Return "" if ``text`` is neither."""
    if GUID.fullmatch(text):
        return text.lower()
    return text if _CLIENT.fullmatch(text) else ""


def _principal(node: Node, name: str, declared: Mapping[str, Principal]) -> Principal:
    if name in declared:
        return declared[name]
    principal_id = _principal_id(name)
    if not principal_id and name not in _BUILT_IN_PRINCIPALS:
        raise node.name_error(
            "the principal must be a name listed under principals in the seed, a GUID, "
            "or a client identity of the form client/NAME"
        )
    return Principal(node.where, name, principal_id)


def _role_assignment(node: Node, principals: Mapping[str, Principal]) -> RoleAssignment:
    required = ("principal", "role", "scope")
    fields = node.fields((*required, "condition"))
    if missing := [name for name in required if name not in fields]:
        raise node.error(f"a role assignment must have {' and '.join(missing)}")
    with fields["scope"].checking():
        scope = roles.parse_scope(fields["scope"].text())
    principal = _principal(fields["principal"], fields["principal"].text(), principals)
    role_definition_id, role_name = _role(fields["role"], scope)
    condition = _condition(fields["condition"], role_definition_id, scope) if "condition" in fields else ""
    return RoleAssignment(node.where, principal, role_definition_id, role_name, scope, condition)


def _condition(node: Node, role_definition_id: str, scope: str) -> str:
    role = VAULT_ROLES.get(role_definition_id)
    with node.checking():
        conditions.validate(node.text())
        conditions.check_applies(role.data_actions if role else (), scope)
    return node.text()


def _role(node: Node, scope: str) -> tuple[str, str]:
    """Look up the built-in role named in ``node``, and return its id and name. It must be valid at ``scope``.

    The role may be given by its GUID, its full name, or its name without "Managed HSM" or "Key Vault".
    """
    if roles.vault_of_scope(scope):
        prefixes = ["Key Vault "]
    else:
        prefixes = ["Managed HSM ", "Key Vault "] if scope == roles.WHOLE_POOL else ["Managed HSM "]
    wanted = node.text().lower()
    for prefix in prefixes:
        for role_definition_id, name in _ROLES[prefix].items():
            if wanted in {role_definition_id, name.lower(), name.removeprefix(prefix).lower()}:
                return role_definition_id, name
    names = ", ".join(name for prefix in prefixes for name in _ROLES[prefix].values())
    raise node.error(f"must be a built-in role that applies at this scope: {names}")
