"""mhsm key: the life cycle of keys."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from hsm_pool.cli.common.any_case import AnyCase
from hsm_pool.cli.common.attribute_options import Attributes, attribute_options
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import errors_for_file, read_bounded, read_utf8
from hsm_pool.cli.common.lazy import Deferred, LazyGroup, Sections
from hsm_pool.cli.common.options import (
    EXISTING_FILE,
    NEW_FILE,
    CommonOptions,
    combine,
    request_id_option,
    using_keys,
    yes_option,
)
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
    ReleaseOptions,
    exportable_option,
    read_release_policy,
    release_policy_options,
)
from hsm_pool.client import key_material
from hsm_pool.client.command_lines import command
from hsm_pool.common.keys.algorithms import AKP_SIZES_BITS, ALGORITHMS, RSA_EXPONENT, RSA_EXPONENTS
from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType
from hsm_pool.limits import IMPORT_BYTES_MAX, KEY_BACKUP_BYTES_MAX

if TYPE_CHECKING:
    from mhsm.keys.v1 import keys_pb2

# Azure's defaults, except for AKP.
_DEFAULT_SIZES = {KeyType.RSA: 2048, KeyType.OCT: 256, KeyType.EC: 0, KeyType.AKP: AKP_SIZES_BITS[1]}
_DEFAULT_CURVES = {KeyType.EC: Curve.P256}
_AKP_SIZES = ", ".join(f"{a.size_bits} {a.name}" for a in ALGORITHMS if a.preview)
_attribute_options = combine(
    click.option(
        "--operation",
        "operations",
        type=AnyCase(list(OPERATIONS)),
        multiple=True,
        callback=lambda _context, _parameter, names: [OPERATIONS[name] for name in names],
        help="Operation that the key allows; repeatable. A new key by default allows those that suit "
        "its type.",
    ),
    attribute_options(
        expires_help="Time (UTC) at which the key expires.",
        not_before_help="Time (UTC) from which the key is valid, e.g. 2030-01-31T00:00:00Z.",
    ),
)
_SECTIONS: Sections = {
    "Commands": [
        "create import list show public-key versions update",
        Deferred("rotate", ".keys.rotation_commands:rotate", "Create a new version of the same type."),
        Deferred(
            "rotation-policy", ".keys.rotation_commands:rotation_policy", "Manage automatic key rotation."
        ),
    ],
    "Deletion and backup": ["delete list-deleted show-deleted recover purge backup restore"],
    "Attestation and key release": [
        Deferred(
            "attestation", ".keys.key_attestation_commands:attestation", "Write an attestation of a key."
        ),
        Deferred(
            "verify-attestation",
            ".keys.key_attestation_commands:verify_attestation",
            "Verify a key attestation offline.",
        ),
        Deferred(
            "new-release-policy", ".keys.release_commands:new_release_policy", "Write a key release policy."
        ),
        Deferred(
            "attestation-token",
            ".keys.release_commands:attestation_token",
            "Get a development attestation token.",
        ),
        Deferred("release", ".keys.release_commands:release", "Release an exportable key, encrypted."),
        Deferred(
            "secure-wrap",
            ".keys.secure_wrap_commands:secure_wrap",
            "Generate a wrapped AES key for attested use.",
        ),
        Deferred(
            "secure-unwrap",
            ".keys.secure_wrap_commands:secure_unwrap",
            "Unwrap a key to an attested environment.",
        ),
    ],
}


def _key_attributes(
    given: Attributes, *, enabled: bool | None = None, exportable: bool = False
) -> keys_pb2.KeyAttributes:
    from hsm_pool.client import calls

    return calls.attributes(
        enabled=enabled, not_before=given.not_before, expires=given.expires, exportable=exportable
    )


@click.group("key", cls=LazyGroup, sections=_SECTIONS)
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
def create(
    name: str,
    type_name: str,
    curve: str | None,
    size: int | None,
    release: ReleaseOptions,
    operations: list[KeyOperation],
    attributes: Attributes,
    disabled: bool,
    exportable: bool,
    new_only: bool,
    public_exponent: str | None,
    request_id: str,
    vault: str,
    common: CommonOptions,
) -> None:
    """Create a key, or a new version of it."""
    policy = read_release_policy(release)
    key_type = TYPES[type_name]
    key_attributes = _key_attributes(attributes, enabled=False if disabled else None, exportable=exportable)
    with common.connect() as pool:
        created = pool.create_key(
            name,
            vault=vault,
            key_type=key_type,
            curve=CURVES[curve] if curve else _DEFAULT_CURVES.get(key_type, Curve.NONE),
            size_bits=_DEFAULT_SIZES[key_type] if size is None else size,
            key_operations=operations,
            key_attributes=key_attributes,
            tags=attributes.tags,
            must_not_exist=new_only,
            public_exponent=int(public_exponent or 0),
            release_policy=policy,
            request_id=request_id,
        )
    next_steps = "mhsm key list"
    if created.public_key_der:
        next_steps = command("mhsm key public-key {} --output {}", name, f"{name}.pem")
    if has_expired(created.attributes):
        next_steps = f"the key has expired: it can only verify, decrypt, unwrap and be released\n{next_steps}"
    show_key(created, common, f"created {created.name}", next_steps)


def _read_key_file(
    file: Path, encoding: str | None, operations: list[KeyOperation]
) -> tuple[dict[str, bytes], list[KeyOperation]]:
    """Return the key material in a file, and ``operations`` or, if there are none, the key_ops of a JWK."""
    content = read_bounded(file, 4 * IMPORT_BYTES_MAX)  # allows for PEM and UTF-16 encoding
    with errors_for_file(file):
        parsed = key_material.material_of(content, encoding)
        if parsed.is_jwk and not operations:
            from hsm_pool.client import jwk

            operations = list(jwk.operations(content))
    if parsed.written_as:
        bits = len(parsed.material["key_bytes"]) * 8
        echo(f"{file} is read as {parsed.written_as}: a key of {bits} bits", err=True)
    return parsed.material, operations


@key.command("import", short_help="Import key material as a key or a new version.")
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
def import_(
    name: str,
    file: Path | None,
    encoding: str | None,
    byok: Path | None,
    release: ReleaseOptions,
    operations: list[KeyOperation],
    attributes: Attributes,
    exportable: bool,
    request_id: str,
    vault: str,
    common: CommonOptions,
) -> None:
    """Import key material as a key, or as a new version of it."""
    if byok is not None and file is None:
        material: dict[str, Any] = {"key_transfer_blob": read_utf8(byok, IMPORT_BYTES_MAX)}
    elif file is not None and byok is None:
        material, operations = _read_key_file(file, encoding, operations)
    else:
        raise click.UsageError("give --file or --byok, and not both")
    policy = read_release_policy(release)
    with common.connect() as pool:
        created = pool.import_key(
            name,
            vault=vault,
            **material,
            key_operations=operations,
            key_attributes=_key_attributes(attributes, exportable=exportable),
            tags=attributes.tags,
            release_policy=policy,
            request_id=request_id,
        )
    show_key(created, common, f"imported {created.name}", command("mhsm key show {}", name))


@key.command()
@click.argument("name")
@using_keys
def show(name: str, vault: str, common: CommonOptions) -> None:
    """Show a key's newest version. To show another version, give keys/NAME/versions/VERSION."""
    with common.connect() as pool:
        version = pool.get_key(resource(name, vault))
    show_key(version, common, "", "")


@key.command("list")
@using_keys
def list_(vault: str, common: CommonOptions) -> None:
    """List the keys."""
    with common.connect() as pool:
        show_keys(list(pool.list_keys(vault=vault)), common)


@key.command()
@click.argument("name")
@using_keys
def versions(name: str, vault: str, common: CommonOptions) -> None:
    """List the versions of a key, oldest first."""
    with common.connect() as pool:
        show_keys(list(pool.list_key_versions(resource(name, vault))), common)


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
def update(
    name: str,
    enabled: bool | None,
    release: ReleaseOptions,
    operations: list[KeyOperation],
    attributes: Attributes,
    clear_not_before: bool,
    clear_expires: bool,
    clear_tags: bool,
    request_id: str,
    vault: str,
    common: CommonOptions,
) -> None:
    """Update a key's attributes, operations or tags. Omitted fields are unchanged."""
    policy = read_release_policy(release)
    sets = operations or attributes.not_before or attributes.expires or attributes.tags
    clears = clear_not_before or clear_expires or clear_tags
    if enabled is None and policy is None and not sets and not clears:
        raise click.UsageError("nothing to change: give at least one option")
    with common.connect() as pool:
        changed = pool.update_key(
            resource(name, vault),
            key_attributes=_key_attributes(attributes, enabled=enabled),
            key_operations=operations,
            tags=attributes.tags if attributes.tags or clear_tags else None,
            clear_not_before=clear_not_before,
            clear_expires=clear_expires,
            release_policy=policy,
            request_id=request_id,
        )
    show_key(changed, common, f"changed {changed.name}", command("mhsm key show {}", name))


@key.command()
@click.argument("name")
@request_id_option
@using_keys
def delete(name: str, request_id: str, vault: str, common: CommonOptions) -> None:
    """Soft-delete a key with all its versions."""
    with common.connect() as pool:
        deleted = pool.delete_key(resource(name, vault), request_id)
    show_deleted_key(deleted, common, command("mhsm key recover {}", name))


@key.command("show-deleted")
@click.argument("name")
@using_keys
def show_deleted(name: str, vault: str, common: CommonOptions) -> None:
    """Show a soft-deleted key."""
    with common.connect() as pool:
        deleted = pool.get_deleted_key(resource(name, vault))
    show_deleted_key(deleted, common, command("mhsm key recover {}", name))


@key.command("list-deleted")
@using_keys
def list_deleted(vault: str, common: CommonOptions) -> None:
    """List soft-deleted keys."""
    with common.connect() as pool:
        deleted_keys = list(pool.list_deleted_keys(vault=vault))
    lines = [
        f"{each.key.name}  purged at {each.scheduled_purge_time.ToJsonString()}" for each in deleted_keys
    ]
    document = {"deleted_keys": [as_dict(each) for each in deleted_keys]}
    common.report(document, text=lines or "no key is soft-deleted")


@key.command()
@click.argument("name")
@request_id_option
@using_keys
def recover(name: str, request_id: str, vault: str, common: CommonOptions) -> None:
    """Recover a soft-deleted key."""
    with common.connect() as pool:
        recovered = pool.recover_deleted_key(resource(name, vault), request_id)
    show_key(recovered, common, f"recovered {recovered.name}", command("mhsm key show {}", name))


@key.command()
@click.argument("name")
@yes_option
@request_id_option
@using_keys
def purge(name: str, yes: bool, request_id: str, vault: str, common: CommonOptions) -> None:
    """Permanently delete a soft-deleted key."""
    prompt = "type the key's name to destroy it permanently"
    if not yes:
        confirm_by_name(prompt, name, command("mhsm key purge {} --yes", name))
    with common.connect() as pool:
        pool.purge_deleted_key(resource(name, vault), request_id)
    common.report({"purged": name}, text=f"purged {name}", next_steps="mhsm key list")


@key.command("public-key")
@click.argument("name")
@click.option("--output", type=NEW_FILE, required=True, help="PEM file to create, or - for standard output.")
@using_keys
def public_key(name: str, output: Path, vault: str, common: CommonOptions) -> None:
    """Write a key's public key as PEM."""
    in_json = str(output) == "-" and common.as_json
    if not in_json:
        refuse_existing(output)
    with common.connect() as pool:
        version = pool.get_key(resource(name, vault))
    if not version.public_key_der:
        fail(f"{version.name} is a symmetric key and has no public key")
    from cryptography.hazmat.primitives import serialization

    pem = serialization.load_der_public_key(version.public_key_der).public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    if in_json:
        click.echo(json.dumps({"name": version.name, "public_key": pem.decode()}))
        return
    write_new(output, pem, 0o644)
    common.report(
        {"name": version.name, "public_key_file": str(output)},
        text=f"wrote the public key of {version.name} to {output}",
        next_steps=("openssl 3.5 or newer reads it\n" if KeyType(version.key_type) is KeyType.AKP else "")
        + command("openssl pkey -pubin -in {} -text -noout", output),
    )


@key.command(short_help="Back up a key and its versions to a file.")
@click.argument("name")
@click.option("--output", type=NEW_FILE, required=True, help="File to create for the backup.")
@using_keys
def backup(name: str, output: Path, vault: str, common: CommonOptions) -> None:
    """Back up a key with all its versions, encrypted to the security domain."""
    refuse_existing(output)
    with common.connect() as pool:
        write_new(output, pool.backup_key(resource(name, vault)))
    common.report(
        {"output": str(output)},
        text=f"wrote {output}",
        next_steps="it can be restored in any pool of this security domain that has no key of this name",
    )


@key.command()
@click.option("--file", type=EXISTING_FILE, required=True, help="File that mhsm key backup wrote.")
@request_id_option
@using_keys
def restore(file: Path, request_id: str, vault: str, common: CommonOptions) -> None:
    """Restore a key from a backup file.

    The pool must have the same security domain as the pool that made the backup, and must not already have
    the key.
    """
    blob = read_bounded(file, KEY_BACKUP_BYTES_MAX)
    with common.connect() as pool:
        restored = pool.restore_key(blob, request_id, vault=vault)
    show_key(restored, common, f"restored {restored.name}", command("mhsm key show {}", restored.name))
