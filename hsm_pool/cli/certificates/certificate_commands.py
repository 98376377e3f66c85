"""mhsm certificate: the life cycle of vault certificates."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from hsm_pool.cli.certificates.certificate_output import (
    resource,
    show_certificate,
    show_certificates,
    show_deleted_certificates,
)
from hsm_pool.cli.certificates.certificate_policies import policy_of, policy_options, with_key_type
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import read_bounded
from hsm_pool.cli.common.lazy import Deferred, LazyGroup
from hsm_pool.cli.common.options import connect, request_id_option
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.prompts import confirm_by_name
from hsm_pool.cli.vaults.vault_objects import document, in_vault, tag_option, version_option
from hsm_pool.errors import InvalidField
from hsm_pool.limits import KEY_BACKUP_BYTES_MAX

_DEFERRED = {
    "download": Deferred(
        "hsm_pool.cli.certificates.certificate_file_commands:download",
        "Write a certificate as PEM, PFX or DER.",
    ),
    "import": Deferred(
        "hsm_pool.cli.certificates.certificate_file_commands:import_",
        "Import a certificate with its private key.",
    ),
    "request": Deferred(
        "hsm_pool.cli.certificates.certificate_request_commands:request", "Write the CSR for an external CA."
    ),
    "merge": Deferred(
        "hsm_pool.cli.certificates.certificate_request_commands:merge",
        "Merge a certificate from an external CA.",
    ),
    "cancel": Deferred(
        "hsm_pool.cli.certificates.certificate_request_commands:cancel",
        "Cancel a pending certificate request.",
    ),
    "issuer": Deferred(
        "hsm_pool.cli.certificates.certificate_issuer_commands:issuer_group",
        "Manage a vault's certificate issuers.",
    ),
    "contact": Deferred(
        "hsm_pool.cli.certificates.certificate_issuer_commands:contact_group",
        "Manage a vault's certificate contacts.",
    ),
}


@click.group("certificate", cls=LazyGroup, deferred=_DEFERRED)
def certificate_group() -> None:
    """Manage vault certificates and their keys."""


@certificate_group.command("create")
@click.argument("name")
@policy_options
@click.option("--disabled", is_flag=True)
@tag_option
@request_id_option
@in_vault
def create(name: str, vault: str, **options: Any) -> None:
    """Create a certificate, or a new version of one.

    Without policy options, the certificate's current policy is used.
    """
    policy = policy_of(options, new=True)
    with connect(options) as pool, _needs_policy(name, policy):
        created = pool.create_certificate(
            resource(vault, name),
            policy,
            enabled=False if options["disabled"] else None,
            tags=options["tags"],
            request_id=options["request_id"],
        )
    if created.certificate.certificate_der:
        text = f"created {created.certificate.name}"
        following = f"mhsm certificate download {name} --with-key --output {name}.pem"
    else:
        text = f"created a key for {name}, and a CSR for its issuer"
        following = f"mhsm certificate request {name} --output {name}.csr"
    show_certificate(created.certificate, options, text, following, operation=document(created.operation))


@contextmanager
def _needs_policy(name: str, policy: dict[str, Any] | None) -> Iterator[None]:
    """Suggest policy options if the request fails because the certificate has no stored policy."""
    try:
        yield
    except InvalidField as error:
        if policy is not None:
            raise
        fail(error.message, f"mhsm certificate create {name} --dns-name HOST")


@certificate_group.command("show")
@click.argument("name")
@version_option
@in_vault
def show(name: str, vault: str, version: str, **common: Any) -> None:
    """Show a certificate."""
    with connect(common) as pool:
        found = pool.get_certificate(resource(vault, name, version))
    show_certificate(found, common, "", "")


@certificate_group.command("list")
@in_vault
def list_(vault: str, **common: Any) -> None:
    """List the certificates of a vault."""
    with connect(common) as pool:
        show_certificates(list(pool.list_certificates(vault, include_pending=True)), common)


@certificate_group.command("versions")
@click.argument("name")
@in_vault
def versions(name: str, vault: str, **common: Any) -> None:
    """List the versions, oldest first."""
    with connect(common) as pool:
        found = list(pool.list_certificate_versions(resource(vault, name)))
    show_certificates(found, common, versions=True)


@certificate_group.command("policy")
@click.argument("name")
@in_vault
def policy(name: str, vault: str, **common: Any) -> None:
    """Print the issuance policy, as JSON for --policy."""
    with connect(common) as pool:
        found = pool.get_certificate_policy(resource(vault, name))
    click.echo(json.dumps(found, indent=None if common["as_json"] else 2))


@certificate_group.command("set-policy")
@click.argument("name")
@policy_options
@request_id_option
@in_vault
def set_policy(name: str, vault: str, **options: Any) -> None:
    """Update the issuance policy for future versions."""
    policy = policy_of(options, new=False)
    if policy is None:
        raise click.UsageError("nothing to change: give at least one option")
    with connect(options) as pool:
        if options["key_type"] and not policy["key_props"]["kty"].endswith("-HSM"):
            stored = pool.get_certificate_policy(resource(vault, name))["key_props"]
            policy["key_props"] = with_key_type({"kty": stored["kty"]}, policy["key_props"])
        changed = pool.update_certificate_policy(resource(vault, name), policy, options["request_id"])
    following = f"mhsm certificate create {name}"
    text = f"changed the policy of {name}, for its next version"
    report({"policy": changed}, as_json=options["as_json"], text=text, following=following)


@certificate_group.command("update")
@click.argument("name")
@version_option
@click.option("--enable/--disable", "enabled", default=None)
@tag_option
@request_id_option
@in_vault
def update(name: str, vault: str, version: str, **options: Any) -> None:
    """Enable or disable a version, or replace its tags."""
    if options["enabled"] is None and not options["tags"]:
        raise click.UsageError("nothing to change: give at least one option")
    with connect(options) as pool:
        changed = pool.update_certificate(
            resource(vault, name, version),
            enabled=options["enabled"],
            tags=options["tags"] or None,
            request_id=options["request_id"],
        )
    following = f"mhsm certificate show {name}"
    show_certificate(changed, options, f"changed {changed.name}", following)


@certificate_group.command("delete")
@click.argument("name")
@request_id_option
@in_vault
def delete(name: str, vault: str, request_id: str, **common: Any) -> None:
    """Soft-delete a certificate with its key and its secret."""
    with connect(common) as pool:
        deleted = pool.delete_certificate(resource(vault, name), request_id)
    show_deleted_certificates([deleted], common, f"mhsm certificate recover {name}")


@certificate_group.command("list-deleted")
@in_vault
def list_deleted(vault: str, **common: Any) -> None:
    """List the soft-deleted certificates."""
    with connect(common) as pool:
        show_deleted_certificates(list(pool.list_deleted_certificates(vault)), common, "")


@certificate_group.command("recover")
@click.argument("name")
@request_id_option
@in_vault
def recover(name: str, vault: str, request_id: str, **common: Any) -> None:
    """Recover a soft-deleted certificate."""
    with connect(common) as pool:
        found = pool.recover_deleted_certificate(resource(vault, name), request_id)
    show_certificate(found, common, f"recovered {found.name}", f"mhsm certificate show {name}")


@certificate_group.command("purge")
@click.argument("name")
@click.option("--yes", is_flag=True, help="Do not ask.")
@request_id_option
@in_vault
def purge(name: str, vault: str, yes: bool, request_id: str, **common: Any) -> None:
    """Permanently delete a soft-deleted certificate."""
    prompt = "type the certificate's name to destroy it and its key permanently"
    unattended = f"mhsm certificate purge {name} --yes"
    if not yes:
        confirm_by_name(prompt, name, unattended)
    with connect(common) as pool:
        pool.purge_deleted_certificate(resource(vault, name), request_id)
    following = "mhsm certificate list"
    report({"purged": name}, as_json=common["as_json"], text=f"purged {name}", following=following)


@certificate_group.command("backup")
@click.argument("name")
@click.option("--output", type=click.Path(path_type=Path), required=True)
@in_vault
def backup(name: str, vault: str, output: Path, **common: Any) -> None:
    """Back up a certificate and its key to a file."""
    refuse_existing(output)
    with connect(common) as pool:
        write_new(output, pool.backup_certificate(resource(vault, name)))
    following = f"mhsm certificate restore --file {output}"
    report({"output": str(output)}, as_json=common["as_json"], text=f"wrote {output}", following=following)


@certificate_group.command("restore")
@click.option("--file", type=click.Path(exists=True, dir_okay=False, path_type=Path), required=True)
@request_id_option
@in_vault
def restore(vault: str, file: Path, request_id: str, **common: Any) -> None:
    """Restore a backup into any vault of the pool."""
    blob = read_bounded(file, KEY_BACKUP_BYTES_MAX)
    with connect(common) as pool:
        found = pool.restore_certificate(vault, blob, request_id)
    show_certificate(found, common, f"restored {found.name}", "mhsm certificate list")
