"""The console's forms that create, change and delete keys, secrets and certificates."""

from __future__ import annotations

import functools
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from hsm_pool.cli.certificates import certificate_policies
from hsm_pool.client import calls
from hsm_pool.client.command_lines import Operand
from hsm_pool.console import objects
from hsm_pool.console.attribute_fields import (
    date_field,
    parse_date,
    parse_properties,
    parse_tags,
    property_fields,
    tags_field,
)
from hsm_pool.console.clients import APPLICATION
from hsm_pool.console.forms import Action, Done, Field, Form, Values, choices, lines
from hsm_pool.console.objects import CERTIFICATE, KEY, KINDS, SECRET, Item, Kind
from hsm_pool.console.pages.browse import select_vault, vault_option
from hsm_pool.console.visit import Page, Visit, url, valid_name, valid_number
from hsm_pool.errors import InvalidField, KeyNotFound, PermissionDenied

_KEY_TYPES: Final = {
    **{f"EC {curve}": ("EC", curve, 0) for curve in ("P-256", "P-384", "P-521", "P-256K")},
    **{f"RSA {size}": ("RSA", "", size) for size in (2048, 3072, 4096)},
    **{f"AES {size}": ("oct", "", size) for size in (128, 192, 256)},
}
"""The key type, curve and size of each choice."""
_VALID_MONTHS_MAX: Final = 1200
_NAME: Final = Field("name", "Name", "", required=True, help="Letters, digits and hyphens.")


def _version(visit: Visit, kind: Kind, version: str = "") -> Item:
    """Read a version of the object that the request names; by default the newest."""
    found = objects.versions_of(visit.pool(APPLICATION), kind, visit.vault, visit.name("name"))
    versions = [objects.item_of(kind, entry, datetime.now(UTC)) for entry in found]
    return versions[objects.position_of(versions, version)]


def _previous(visit: Visit, kind: Kind) -> Item | None:
    """Read the version whose attributes a new version starts with, if the caller may list versions."""
    with suppress(PermissionDenied, KeyNotFound):
        return _version(visit, kind)
    return None


def _update_words(kind: Kind, vault: str, name: str, version: str, *options: str) -> list[str]:
    target = [Operand(f"{name}/versions/{version}")] if kind is KEY else [Operand(name), "--version", version]
    return ["mhsm", kind.noun, "update", *target, *options, *vault_option(vault)]


def _create_key(visit: Visit) -> Form:
    vault = select_vault(visit, KEY)
    types = {
        label: f"--type {key_type} " + (f"--curve {curve}" if curve else f"--size {size}")
        for label, (key_type, curve, size) in _KEY_TYPES.items()
    }

    def run(values: Values) -> Done:
        name = valid_name(values["name"], "name")
        key_type, curve, size = _KEY_TYPES[values["type"]]
        visit.pool(APPLICATION).create_key(
            name,
            vault=vault,
            key_type=key_type,
            curve=curve or 0,
            size_bits=size,
            key_attributes=calls.attributes(expires=parse_date(values, "expires")),
            tags=parse_tags(values),
            must_not_exist=True,
        )
        return Done(f"Created key {name}.", KEY.path(vault, name))

    words = ["mhsm", "key", "create", "--new-only", *vault_option(vault)]
    fields = [_NAME, Field("type", "Type", choices=types), date_field("expires"), tags_field()]
    description = "The key is generated inside the cryptographic boundary."
    return Form("Create a key", "Create", words, run, KEY.path(vault), description, fields)


def _rotate_key(visit: Visit) -> Form:
    vault, name = select_vault(visit, KEY), visit.name("name")
    pool, resource = visit.pool(APPLICATION), KEY.resource(vault, name)
    rotate = ["mhsm", "key", "rotate", Operand(name), *vault_option(vault)]
    title, back = f"Rotate {name}", KEY.path(vault, name)
    description = "This creates a new version of the same type. Older versions keep working."

    def run(values: Values) -> Done:
        if "interval" in values:
            pool.update_key_rotation_policy(resource, time_after_create=values["interval"])
        version = pool.rotate_key(resource).name.rpartition("/")[2]
        return Done(f"Rotated {name} to version {version}.")

    policy = pool.get_key_rotation_policy(resource)
    if policy.expiry_time or policy.lifetime_actions:
        return Form(title, "Rotate", rotate, run, back, description)
    interval = Field(
        "interval",
        "Rotation interval",
        "--time-after-create",
        required=True,
        default="P90D",
        help="Only a key with a rotation policy can be rotated, so this sets one. An ISO 8601 duration.",
    )
    words = ["mhsm", "key", "rotation-policy", "update", Operand(name), *vault_option(vault)]
    return Form(title, "Rotate", words, run, back, description, [interval], then=rotate)


def _set_secret(visit: Visit) -> Form:
    vault, existing = select_vault(visit, SECRET), visit.name("name", required=False)
    previous = _previous(visit, SECRET) if existing else None

    def run(values: Values) -> Done:
        name = existing or valid_name(values["name"], "name")
        visit.pool(APPLICATION).set_secret(
            SECRET.resource(vault, name),
            values["value"],
            not_before=parse_date(values, "not_before"),
            expires=parse_date(values, "expires"),
            tags=parse_tags(values, previous),
            **parse_properties(values),
        )
        return Done(f"Set secret {name}.", SECRET.path(vault, name))

    fields = [
        *([] if existing else [_NAME]),
        Field(
            "value", "Value", kind="secret", required=True, help="The command reads it from standard input."
        ),
        *property_fields(previous),
        date_field("not_before", previous),
        date_field("expires", previous),
        tags_field(previous),
    ]
    words = ["mhsm", "secret", "set", *filter(None, [Operand(existing)]), "--file", "-", *vault_option(vault)]
    title = f"New version of {existing}" if existing else "Create a secret"
    description = "Older versions stay readable." if existing else "An existing name gets a new version."
    if previous:
        description += " The content type, dates and tags are filled in from the current version."
    return Form(title, "Create", words, run, SECRET.path(vault, existing), description, fields)


def _create_certificate(visit: Visit) -> Form:
    vault = select_vault(visit, CERTIFICATE)

    def run(values: Values) -> Done:
        name = valid_name(values["name"], "name")
        if not values["subject"] and not values["dns_names"]:
            raise InvalidField("a subject or a DNS name is required", field="subject")
        options = certificate_policies.PolicyOptions(
            subject=values["subject"] or None,
            dns_names=lines(values["dns_names"]),
            key_type=values["key_type"],
            valid_months=valid_number(values["months"], "validity", _VALID_MONTHS_MAX, minimum=1),
        )
        policy = certificate_policies.build_policy(options, new=True)
        visit.pool(APPLICATION).create_certificate(
            CERTIFICATE.resource(vault, name), policy, tags=parse_tags(values)
        )
        return Done(f"Created certificate {name}.", CERTIFICATE.path(vault, name))

    key_types = ("RSA-2048", "RSA-3072", "RSA-4096", "P-256", "P-384", "P-521")
    fields = [
        _NAME,
        Field("dns_names", "DNS names", "--dns-name", "lines", help="One on each line."),
        Field(
            "subject", "Subject", "--subject", help="Such as CN=example.com; by default the first DNS name."
        ),
        Field("key_type", "Key type", choices=choices("--key-type", key_types)),
        Field("months", "Validity in months", "--valid-months", "number", required=True, default="12"),
        tags_field(),
    ]
    words = ["mhsm", "certificate", "create", *vault_option(vault)]
    description = (
        "The certificate is self-signed. It comes with a key and a secret of the same name. "
        "An existing name gets a new version with these settings."
    )
    return Form("Create a certificate", "Create", words, run, CERTIFICATE.path(vault), description, fields)


def _renew_certificate(visit: Visit) -> Form:
    vault, name = select_vault(visit, CERTIFICATE), visit.name("name")
    previous = _previous(visit, CERTIFICATE)

    def run(values: Values) -> Done:
        resource, tags = CERTIFICATE.resource(vault, name), parse_tags(values, previous)
        created = visit.pool(APPLICATION).create_certificate(resource, tags=tags)
        issued = created.certificate.certificate_der
        return Done(f"Renewed {name}." if issued else f"Created a CSR for the issuer of {name}.")

    words = ["mhsm", "certificate", "create", Operand(name), *vault_option(vault)]
    description = "This creates a new version from the certificate's policy."
    back = CERTIFICATE.path(vault, name)
    return Form(f"Renew {name}", "Renew", words, run, back, description, [tags_field(previous)])


def _edit(kind: Kind, visit: Visit) -> Form:
    vault, name, version = select_vault(visit, kind), visit.name("name"), visit.name("version")
    pool, resource = visit.pool(APPLICATION), kind.resource(vault, name, version)
    item = _version(visit, kind, version)

    def run(values: Values) -> Done:
        tags = parse_tags(values, item)
        if kind is CERTIFICATE:
            pool.update_certificate(resource, tags=tags)
            return Done(f"Updated version {version} of {name}.")
        not_before, expires = parse_date(values, "not_before"), parse_date(values, "expires")
        if kind is KEY:
            pool.update_key(
                resource,
                key_attributes=calls.attributes(not_before=not_before, expires=expires),
                clear_not_before=bool(item.not_before and not not_before),
                clear_expires=bool(item.expires and not expires),
                tags=tags,
            )
        else:
            pool.update_secret(
                resource,
                not_before=not_before,
                expires=expires,
                tags=tags,
                **parse_properties(values),
            )
        return Done(f"Updated version {version} of {name}.")

    fields, description = [], "The changes apply only to this version."
    if kind is KEY:
        fields = [
            date_field("not_before", item, "--clear-not-before"),
            date_field("expires", item, "--clear-expires"),
        ]
    elif kind is SECRET:  # as in Azure, an update cannot remove a secret's dates
        fields = [
            *property_fields(item, clearable=True),
            date_field("not_before", item, removable=False),
            date_field("expires", item, removable=False),
        ]
    else:
        description += " Its dates are part of the signed certificate, and cannot be changed."
    fields.append(tags_field(item, "--clear-tags"))
    words, back = _update_words(kind, vault, name, version), url(kind.path(vault, name), version=version)
    return Form(f"Edit {name}", "Save", words, run, back, description, fields)


def _set_enabled(kind: Kind, visit: Visit, *, enabled: bool) -> Form:
    vault, name, version = select_vault(visit, kind), visit.name("name"), visit.name("version")
    verb = "Enable" if enabled else "Disable"
    resource = kind.resource(vault, name, version)

    def run(_: Values) -> Done:
        pool = visit.pool(APPLICATION)
        if kind is KEY:
            pool.update_key(resource, key_attributes=calls.attributes(enabled=enabled))
        elif kind is SECRET:
            pool.update_secret(resource, enabled=enabled)
        else:
            pool.update_certificate(resource, enabled=enabled)
        return Done(f"{verb}d version {version} of {name}.")

    words = _update_words(kind, vault, name, version, f"--{verb.lower()}")
    effect = "can use this version again" if enabled else "that use this version fail until you enable it"
    back = url(kind.path(vault, name), version=version)
    return Form(f"{verb} {name}", verb, words, run, back, f"Programs {effect}.", destructive=not enabled)


def _delete(kind: Kind, visit: Visit) -> Form:
    vault, name = select_vault(visit, kind), visit.name("name")

    def run(_: Values) -> Done:
        kind.delete(visit.pool(APPLICATION), kind.resource(vault, name))
        return Done(f"Deleted {kind.noun} {name}.", kind.path(vault))

    words = ["mhsm", kind.noun, "delete", Operand(name), *vault_option(vault)]
    description = f"All versions stop working. You can recover the {kind.noun} until it is purged."
    return Form(f"Delete {name}", "Delete", words, run, kind.path(vault, name), description, destructive=True)


def _recover(kind: Kind, visit: Visit) -> Form:
    vault, name = select_vault(visit, kind), visit.name("name")

    def run(_: Values) -> Done:
        kind.recover(visit.pool(APPLICATION), kind.resource(vault, name))
        return Done(f"Recovered {kind.noun} {name}.", kind.path(vault, name))

    words = ["mhsm", kind.noun, "recover", Operand(name), *vault_option(vault)]
    back = url(kind.path(vault), deleted=1)
    return Form(f"Recover {name}", "Recover", words, run, back, "All versions are restored.")


def _purge(kind: Kind, visit: Visit) -> Form:
    vault, name = select_vault(visit, kind), visit.name("name")

    def run(_: Values) -> Done:
        kind.purge(visit.pool(APPLICATION), kind.resource(vault, name))
        return Done(f"Purged {kind.noun} {name}.")

    return Form(
        f"Purge {name}",
        "Purge",
        ["mhsm", kind.noun, "purge", Operand(name), *vault_option(vault)],
        run,
        url(kind.path(vault), deleted=1),
        "All versions are deleted permanently. This cannot be undone.",
        destructive=True,
        typed_confirmation=name,
    )


PAGES: Final[dict[str, Page]] = {}
ACTIONS: Final[dict[str, Action]] = {
    "key/create": _create_key,
    "key/rotate": _rotate_key,
    "secret/create": _set_secret,
    "secret/rotate": _set_secret,
    "certificate/create": _create_certificate,
    "certificate/rotate": _renew_certificate,
    **{
        f"{kind.noun}/{verb}": action
        for kind in KINDS.values()
        for verb, action in {
            "edit": functools.partial(_edit, kind),
            "enable": functools.partial(_set_enabled, kind, enabled=True),
            "disable": functools.partial(_set_enabled, kind, enabled=False),
            "delete": functools.partial(_delete, kind),
            "recover": functools.partial(_recover, kind),
            "purge": functools.partial(_purge, kind),
        }.items()
    },
}
