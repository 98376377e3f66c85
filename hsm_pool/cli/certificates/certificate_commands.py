"""mhsm certificate: the life cycle of vault certificates."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import click

from hsm_pool.cli.certificates.certificate_output import (
    as_dict,
    resource,
    show_certificate,
    show_certificates,
)
from hsm_pool.cli.certificates.certificate_policies import (
    PolicyOptions,
    build_policy,
    policy_options,
    with_key_type,
)
from hsm_pool.cli.common.attribute_options import tag_option
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.lazy import Deferred, LazyGroup, Sections
from hsm_pool.cli.common.options import CommonOptions, request_id_option
from hsm_pool.cli.vaults.object_commands import ClientMethods, ObjectType, add_object_commands
from hsm_pool.cli.vaults.vault_objects import document, in_vault, version_option
from hsm_pool.client.command_lines import command
from hsm_pool.errors import InvalidField

_SECTIONS: Sections = {
    "Commands": [
        "create",
        Deferred(
            "import",
            ".certificates.certificate_file_commands:import_",
            "Import a certificate with its private key.",
        ),
        "list show",
        Deferred(
            "download",
            ".certificates.certificate_file_commands:download",
            "Write a certificate as PEM, PFX or DER.",
        ),
        "versions update policy set-policy",
    ],
    "External CAs": [
        Deferred(
            "request",
            ".certificates.certificate_request_commands:request",
            "Write the CSR for an external CA.",
        ),
        Deferred(
            "merge",
            ".certificates.certificate_request_commands:merge",
            "Merge a certificate from an external CA.",
        ),
        Deferred(
            "cancel",
            ".certificates.certificate_request_commands:cancel",
            "Cancel a pending certificate request.",
        ),
        Deferred(
            "issuer",
            ".certificates.certificate_issuer_commands:issuer_group",
            "Manage a vault's certificate issuers.",
        ),
        Deferred(
            "contact",
            ".certificates.certificate_issuer_commands:contact_group",
            "Manage a vault's certificate contacts.",
        ),
    ],
    "Deletion and backup": ["delete list-deleted recover purge backup restore"],
}


@click.group("certificate", cls=LazyGroup, sections=_SECTIONS)
def certificate_group() -> None:
    """Manage vault certificates and their keys."""


@certificate_group.command("create")
@click.argument("name")
@policy_options
@click.option("--disabled", is_flag=True, help="Create the certificate in the disabled state.")
@tag_option
@request_id_option
@in_vault
def create(
    name: str,
    vault: str,
    issuance: PolicyOptions,
    disabled: bool,
    tags: dict[str, str],
    request_id: str,
    common: CommonOptions,
) -> None:
    """Create a certificate, or a new version of one.

    Without policy options, the certificate's current policy is used.
    """
    policy = build_policy(issuance, new=True)
    with common.connect() as pool, _needs_policy(name, policy):
        created = pool.create_certificate(
            resource(vault, name),
            policy,
            enabled=False if disabled else None,
            tags=tags,
            request_id=request_id,
        )
    if created.certificate.certificate_der:
        text = f"created {created.certificate.name}"
        next_steps = command("mhsm certificate download {} --with-key --output {}", name, f"{name}.pem")
    else:
        text = f"created a key for {name}, and a CSR for its issuer"
        next_steps = command("mhsm certificate request {} --output {}", name, f"{name}.csr")
    show_certificate(created.certificate, common, text, next_steps, operation=document(created.operation))


@contextmanager
def _needs_policy(name: str, policy: dict[str, Any] | None) -> Iterator[None]:
    """Suggest --dns-name if no policy was given, because a new certificate has no stored one."""
    try:
        yield
    except InvalidField as error:
        if policy is not None:
            raise
        fail(error.message, command("mhsm certificate create {} --dns-name HOST", name))


@certificate_group.command("show")
@click.argument("name")
@version_option
@in_vault
def show(name: str, vault: str, version: str, common: CommonOptions) -> None:
    """Show a certificate."""
    with common.connect() as pool:
        certificate = pool.get_certificate(resource(vault, name, version))
    show_certificate(certificate, common, "", "")


@certificate_group.command("policy", short_help="Print a certificate's issuance policy as JSON.")
@click.argument("name")
@in_vault
def policy(name: str, vault: str, common: CommonOptions) -> None:
    """Print a certificate's issuance policy as JSON, in the format that the --policy option accepts."""
    with common.connect() as pool:
        stored = pool.get_certificate_policy(resource(vault, name))
    click.echo(json.dumps(stored, indent=None if common.as_json else 2))


@certificate_group.command("set-policy")
@click.argument("name")
@policy_options
@request_id_option
@in_vault
def set_policy(
    name: str, vault: str, issuance: PolicyOptions, request_id: str, common: CommonOptions
) -> None:
    """Update the issuance policy for future versions."""
    policy = build_policy(issuance, new=False)
    if policy is None:
        raise click.UsageError("nothing to change: give at least one option")
    with common.connect() as pool:
        if issuance.key_type and not policy["key_props"]["kty"].endswith("-HSM"):
            stored = pool.get_certificate_policy(resource(vault, name))["key_props"]
            policy["key_props"] = with_key_type({"kty": stored["kty"]}, policy["key_props"])
        changed = pool.update_certificate_policy(resource(vault, name), policy, request_id)
    next_steps = command("mhsm certificate create {}", name)
    text = f"changed the policy of {name}, for its next version"
    common.report({"policy": changed}, text=text, next_steps=next_steps)


@certificate_group.command("update", short_help="Enable, disable or tag a certificate version.")
@click.argument("name")
@version_option
@click.option("--enable/--disable", "enabled", default=None, help="Enable or disable the version.")
@click.option("--clear-tags", is_flag=True, help="Remove all tags.")
@tag_option
@request_id_option
@in_vault
def update(
    name: str,
    vault: str,
    version: str,
    tags: dict[str, str],
    clear_tags: bool,
    enabled: bool | None,
    request_id: str,
    common: CommonOptions,
) -> None:
    """Enable or disable a certificate version, or replace its tags."""
    replace_tags = tags or clear_tags
    if enabled is None and not replace_tags:
        raise click.UsageError("nothing to change: give at least one option")
    with common.connect() as pool:
        changed = pool.update_certificate(
            resource(vault, name, version),
            enabled=enabled,
            tags=tags if replace_tags else None,
            request_id=request_id,
        )
    next_steps = command("mhsm certificate show {}", name)
    show_certificate(changed, common, f"changed {changed.name}", next_steps)


add_object_commands(
    certificate_group,
    ObjectType(
        word="certificate",
        methods=lambda pool: ClientMethods(
            list=lambda vault: pool.list_certificates(vault, include_pending=True),
            list_versions=pool.list_certificate_versions,
            list_deleted=pool.list_deleted_certificates,
            delete=pool.delete_certificate,
            recover=pool.recover_deleted_certificate,
            purge=pool.purge_deleted_certificate,
            backup=pool.backup_certificate,
            restore=pool.restore_certificate,
        ),
        show_command="show",
        show=show_certificate,
        show_list=show_certificates,
        as_dict=as_dict,
        purge_question="type the certificate's name to destroy it and its key permanently",
        help={
            "list": "List the certificates of a vault.",
            "versions": "List the versions, oldest first.",
            "delete": "Soft-delete a certificate with its key and its secret.",
            "list-deleted": "List the soft-deleted certificates.",
            "backup": "Back up a certificate and its key to a file.",
        },
    ),
)
