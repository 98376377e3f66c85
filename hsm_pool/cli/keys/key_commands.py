"""mhsm key: the life cycle of keys."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import click

from hsm_pool.cli.common.any_case import AnyCase
from hsm_pool.cli.common.attribute_options import TIME, utc
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import errors_for_file, read_bounded, read_utf8
from hsm_pool.cli.common.lazy import Deferred, LazyGroup
from hsm_pool.cli.common.options import EXISTING_FILE, NEW_FILE, connect, request_id_option
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.prompts import confirm_by_name
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.keys.key_output import (
    CURVES,
    OPERATIONS,
    TYPES,
    as_dict,
    has_expired,
    resource,
    show_deleted_key,
    show_key,
    show_keys,
)
from hsm_pool.cli.keys.release_policy_options import (
    exportable_option,
    release_policy_of,
    release_policy_options,
)
from hsm_pool.cli.vaults.vault_objects import tag_option, using_keys
from hsm_pool.client import key_material
from hsm_pool.common.algorithms import AKP_SIZES_BITS, ALGORITHMS, RSA_EXPONENT, RSA_EXPONENTS
from hsm_pool.common.key_kinds import Curve, KeyType
from hsm_pool.limits import IMPORT_BYTES_MAX, KEY_BACKUP_BYTES_MAX

# Azure's defaults, except for AKP.
_DEFAULT_SIZES = {KeyType.RSA: 2048, KeyType.OCT: 256, KeyType.EC: 0, KeyType.AKP: AKP_SIZES_BITS[1]}
_DEFAULT_CURVES = {KeyType.EC: Curve.P256}
_AKP_SIZES = ", ".join(f"{a.size_bits} {a.name}" for a in ALGORITHMS if a.preview)
_CHANGES = (
    "not_before",
    "expires",
    "operations",
    "tags",
    "clear_not_before",
    "clear_expires",
    "clear_tags",
)


def _attribute_options(function: Any) -> Any:
    for option in (
        tag_option,
        click.option(
            "--not-before",
            type=TIME,
            metavar="TIME",
            help="Time (UTC) from which the key is valid, e.g. 2030-01-31T00:00:00Z.",
        ),
        click.option("--expires", type=TIME, metavar="TIME", help="Time (UTC) at which the key expires."),
        click.option(
            "--operation",
            "operations",
            type=AnyCase(list(OPERATIONS)),
            multiple=True,
            help="Operation that the key allows; repeatable. A new key by default allows those that suit "
            "its type.",
        ),
    ):
        function = option(function)
    return function


def _attributes(**given: Any) -> Any:
    from hsm_pool.client import calls

    return calls.attributes(**given)


_DEFERRED = {
    "attestation": Deferred(
        "hsm_pool.cli.keys.key_attestation_commands:attestation", "Write an attestation of a key."
    ),
    "verify-attestation": Deferred(
        "hsm_pool.cli.keys.key_attestation_commands:verify_attestation", "Verify a key attestation offline."
    ),
    "attestation-token": Deferred(
        "hsm_pool.cli.keys.release_commands:attestation_token", "Get a development attestation token."
    ),
    "new-release-policy": Deferred(
        "hsm_pool.cli.keys.release_commands:new_release_policy",
        "Write a key release policy.",
    ),
    "release": Deferred(
        "hsm_pool.cli.keys.release_commands:release", "Release an exportable key, encrypted."
    ),
    "rotate": Deferred(
        "hsm_pool.cli.keys.rotation_commands:rotate", "Create a new version of the same type."
    ),
    "rotation-policy": Deferred(
        "hsm_pool.cli.keys.rotation_commands:rotation_policy", "Manage automatic key rotation."
    ),
    "secure-wrap": Deferred(
        "hsm_pool.cli.keys.secure_wrap_commands:secure_wrap", "Generate a wrapped AES key for attested use."
    ),
    "secure-unwrap": Deferred(
        "hsm_pool.cli.keys.secure_wrap_commands:secure_unwrap", "Unwrap a key to an attested environment."
    ),
}


@click.group("key", cls=LazyGroup, deferred=_DEFERRED)
def key() -> None:
    """Create, read, change, delete and recover keys."""


@key.command()
@click.argument("name")
@click.option(
    "--type",
    "type_name",
    type=AnyCase(list(TYPES)),
    required=True,
    help="Key type. The -HSM suffix is optional, because all keys are HSM-protected.",
)
@click.option("--curve", type=AnyCase(list(CURVES)), help="Curve of an EC key; by default P-256.")
@click.option(
    "--size",
    type=click.IntRange(1, 65_536),
    metavar="BITS",
    help="Key size. The default is 2048 for RSA and 256 for oct. For AKP keys (PREVIEW), the size "
    f"selects the algorithm: {_AKP_SIZES}.",
)
@click.option(
    "--public-exponent",
    type=click.Choice([str(exponent) for exponent in RSA_EXPONENTS]),
    help=f"RSA public exponent; {RSA_EXPONENT} by default. New applications should keep the default.",
)
@click.option("--disabled", is_flag=True, help="Create the key in the disabled state.")
@click.option("--new-only", is_flag=True, help="Fail if the key exists, instead of adding a version.")
@exportable_option
@release_policy_options
@request_id_option
@_attribute_options
@using_keys
def create(name: str, type_name: str, curve: str | None, size: int | None, **options: Any) -> None:
    """Create a key, or a new version of it."""
    attributes = _attributes(
        enabled=False if options["disabled"] else None,
        not_before=utc(options["not_before"]),
        expires=utc(options["expires"]),
        exportable=options["exportable"],
    )
    policy = release_policy_of(options)
    key_type = TYPES[type_name]
    with connect(options) as pool:
        created = pool.create_key(
            name,
            vault=options["vault"],
            key_type=key_type,
            curve=CURVES[curve] if curve else _DEFAULT_CURVES.get(key_type, Curve.NONE),
            size_bits=_DEFAULT_SIZES[key_type] if size is None else size,
            key_operations=[OPERATIONS[operation] for operation in options["operations"]],
            key_attributes=attributes,
            tags=options["tags"],
            must_not_exist=options["new_only"],
            public_exponent=int(options["public_exponent"] or 0),
            release_policy=policy,
            request_id=options["request_id"],
        )
    next_steps = (
        f"mhsm key public-key {name} --output {name}.pem" if created.public_key_der else "mhsm key list"
    )
    if has_expired(created.attributes):
        next_steps = f"the key has expired: it can only verify, decrypt, unwrap and be released\n{next_steps}"
    show_key(created, options, f"created {created.name}", next_steps)


def _material(file: Path, encoding: str | None, options: dict[str, Any]) -> dict[str, bytes]:
    """Read the key material to import from a file.

    If the file is a JWK and --operation was not given, also set ``options["operations"]`` from its key_ops.
    """
    content = read_bounded(file, 4 * IMPORT_BYTES_MAX)  # allows for PEM and UTF-16 encoding
    with errors_for_file(file):
        found = key_material.material_of(content, encoding)
        if found.is_jwk and not options["operations"]:
            from hsm_pool.client import jwk

            options["operations"] = [operation.azure_name for operation in jwk.operations(content)]
    if found.written_as:
        bits = len(found.material["octets"]) * 8
        echo(f"{file} is read as {found.written_as}: a key of {bits} bits", err=True)
    return found.material


@key.command("import")
@click.argument("name")
@click.option(
    "--file",
    type=EXISTING_FILE,
    help="Key file. An RSA or EC key can be PEM, DER, OpenSSH or JWK. An oct key has 16, 24 or 32 "
    "bytes and can be raw, hex, base64 or JWK.",
)
@click.option(
    "--encoding",
    type=click.Choice(key_material.ENCODINGS),
    help="Encoding of an oct key file, if it cannot be detected.",
)
@click.option(
    "--byok",
    type=EXISTING_FILE,
    help="Key transfer blob (bring your own key). It must be encrypted to a key in the pool that "
    "allows only the import operation.",
)
@exportable_option
@release_policy_options
@request_id_option
@_attribute_options
@using_keys
def import_(name: str, file: Path | None, encoding: str | None, byok: Path | None, **options: Any) -> None:
    """Import key material as a key, or as a new version of it."""
    if byok is not None and file is None:
        material: dict[str, Any] = {"key_transfer_blob": read_utf8(byok, IMPORT_BYTES_MAX)}
    elif file is not None and byok is None:
        material = _material(file, encoding, options)
    else:
        raise click.UsageError("give --file or --byok, and not both")
    attributes = _attributes(
        not_before=utc(options["not_before"]),
        expires=utc(options["expires"]),
        exportable=options["exportable"],
    )
    policy = release_policy_of(options)
    with connect(options) as pool:
        created = pool.import_key(
            name,
            vault=options["vault"],
            **material,
            key_operations=[OPERATIONS[operation] for operation in options["operations"]],
            key_attributes=attributes,
            tags=options["tags"],
            release_policy=policy,
            request_id=options["request_id"],
        )
    show_key(created, options, f"imported {created.name}", f"mhsm key show {name}")


@key.command()
@click.argument("name")
@using_keys
def show(name: str, **common: Any) -> None:
    """Show a key's newest version. To show another version, give keys/NAME/versions/VERSION."""
    with connect(common) as pool:
        found = pool.get_key(resource(name, common["vault"]))
    show_key(found, common, "", "")


@key.command("list")
@using_keys
def list_(**common: Any) -> None:
    """List the keys."""
    with connect(common) as pool:
        show_keys(list(pool.list_keys(vault=common["vault"])), common)


@key.command()
@click.argument("name")
@using_keys
def versions(name: str, **common: Any) -> None:
    """List the versions of a key, oldest first."""
    with connect(common) as pool:
        show_keys(list(pool.list_key_versions(resource(name, common["vault"]))), common)


@key.command()
@click.argument("name")
@click.option("--enable/--disable", "enabled", default=None, help="Enable or disable the key version.")
@click.option("--clear-not-before", is_flag=True, help="Remove the not-before time.")
@click.option("--clear-expires", is_flag=True, help="Remove the expiry time.")
@click.option("--clear-tags", is_flag=True, help="Remove all tags.")
@release_policy_options
@request_id_option
@_attribute_options
@using_keys
def update(name: str, enabled: bool | None, **options: Any) -> None:
    """Update a key's attributes, operations or tags. Omitted fields are unchanged."""
    attributes = _attributes(
        enabled=enabled, not_before=utc(options["not_before"]), expires=utc(options["expires"])
    )
    policy = release_policy_of(options)
    if enabled is None and policy is None and not any(options[name] for name in _CHANGES):
        raise click.UsageError("nothing to change: give at least one option")
    with connect(options) as pool:
        changed = pool.update_key(
            resource(name, options["vault"]),
            key_attributes=attributes,
            key_operations=[OPERATIONS[operation] for operation in options["operations"]],
            tags=options["tags"] if options["tags"] or options["clear_tags"] else None,
            clear_not_before=options["clear_not_before"],
            clear_expires=options["clear_expires"],
            release_policy=policy,
            request_id=options["request_id"],
        )
    show_key(changed, options, f"changed {changed.name}", f"mhsm key show {name}")


@key.command()
@click.argument("name")
@request_id_option
@using_keys
def delete(name: str, request_id: str, **common: Any) -> None:
    """Soft-delete a key with all its versions."""
    with connect(common) as pool:
        deleted = pool.delete_key(resource(name, common["vault"]), request_id)
    show_deleted_key(deleted, common, f"mhsm key recover {name}")


@key.command("show-deleted")
@click.argument("name")
@using_keys
def show_deleted(name: str, **common: Any) -> None:
    """Show a soft-deleted key."""
    with connect(common) as pool:
        deleted = pool.get_deleted_key(resource(name, common["vault"]))
    show_deleted_key(deleted, common, f"mhsm key recover {name}")


@key.command("list-deleted")
@using_keys
def list_deleted(**common: Any) -> None:
    """List soft-deleted keys."""
    with connect(common) as pool:
        found = list(pool.list_deleted_keys(vault=common["vault"]))
    if common["as_json"]:
        click.echo(json.dumps({"deleted_keys": [as_dict(deleted) for deleted in found]}))
        return
    if not found:
        echo("no key is soft-deleted")
    for deleted in found:
        echo(f"{deleted.key.name}  purged at {deleted.scheduled_purge_time.ToJsonString()}")


@key.command()
@click.argument("name")
@request_id_option
@using_keys
def recover(name: str, request_id: str, **common: Any) -> None:
    """Recover a soft-deleted key."""
    with connect(common) as pool:
        recovered = pool.recover_deleted_key(resource(name, common["vault"]), request_id)
    show_key(recovered, common, f"recovered {recovered.name}", f"mhsm key show {name}")


@key.command()
@click.argument("name")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@request_id_option
@using_keys
def purge(name: str, yes: bool, request_id: str, **common: Any) -> None:
    """Permanently delete a soft-deleted key."""
    prompt = "type the key's name to destroy it permanently"
    if not yes:
        confirm_by_name(prompt, name, f"mhsm key purge {name} --yes")
    with connect(common) as pool:
        pool.purge_deleted_key(resource(name, common["vault"]), request_id)
    report({"purged": name}, as_json=common["as_json"], text=f"purged {name}", next_steps="mhsm key list")


@key.command("public-key")
@click.argument("name")
@click.option("--output", type=NEW_FILE, required=True, help="PEM file to create, or - for standard output.")
@using_keys
def public_key(name: str, output: Path, **common: Any) -> None:
    """Write a key's public key as PEM."""
    in_json = str(output) == "-" and common["as_json"]
    if not in_json:
        refuse_existing(output)
    with connect(common) as pool:
        found = pool.get_key(resource(name, common["vault"]))
    if not found.public_key_der:
        fail(f"{found.name} is a symmetric key and has no public key")
    from cryptography.hazmat.primitives import serialization

    pem = serialization.load_der_public_key(found.public_key_der).public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    if in_json:
        click.echo(json.dumps({"name": found.name, "public_key": pem.decode()}))
        return
    write_new(output, pem, 0o644)
    report(
        {"name": found.name, "public_key_file": str(output)},
        as_json=common["as_json"],
        text=f"wrote the public key of {found.name} to {output}",
        next_steps=("openssl 3.5 or newer reads it\n" if KeyType(found.key_type) is KeyType.AKP else "")
        + f"openssl pkey -pubin -in {output} -text -noout",
    )


@key.command()
@click.argument("name")
@click.option("--output", type=NEW_FILE, required=True, help="File to create for the backup.")
@using_keys
def backup(name: str, output: Path, **common: Any) -> None:
    """Back up a key with all its versions, encrypted to the security domain."""
    refuse_existing(output)
    with connect(common) as pool:
        write_new(output, pool.backup_key(resource(name, common["vault"])))
    report(
        {"output": str(output)},
        as_json=common["as_json"],
        text=f"wrote {output}",
        next_steps="it can be restored in any pool of this security domain that has no key of this name",
    )


@key.command()
@click.option("--file", type=EXISTING_FILE, required=True, help="File that mhsm key backup wrote.")
@request_id_option
@using_keys
def restore(file: Path, request_id: str, **common: Any) -> None:
    """Restore a key from a backup file.

    The pool must have the same security domain as the pool that made the backup, and must not already have
    the key.
    """
    blob = read_bounded(file, KEY_BACKUP_BYTES_MAX)
    with connect(common) as pool:
        found = pool.restore_key(blob, request_id, vault=common["vault"])
    show_key(found, common, f"restored {found.name}", f"mhsm key show {found.name}")
