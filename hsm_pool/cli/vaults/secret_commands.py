"""mhsm secret: set, read and delete the secrets in a vault."""

from __future__ import annotations

import functools
import json
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from hsm_pool.cli.common.attribute_options import Attributes, attribute_options
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import read_text
from hsm_pool.cli.common.lazy import Deferred, LazyGroup, Sections
from hsm_pool.cli.common.options import NEW_FILE, CommonOptions, combine, request_id_option
from hsm_pool.cli.common.output import is_unreadable
from hsm_pool.cli.common.terminal import write_exact
from hsm_pool.cli.vaults.object_commands import ClientMethods, ObjectType, add_object_commands
from hsm_pool.cli.vaults.vault_objects import (
    document,
    in_vault,
    plain_name,
    resource_name,
    version_of,
    version_option,
)
from hsm_pool.client.command_lines import command
from hsm_pool.common.azure.secret_properties import PROPERTIES, property_values
from hsm_pool.limits import SECRET_BYTES_MAX

if TYPE_CHECKING:
    from mhsm.secrets.v1 import secrets_pb2


_SECTIONS: Sections = {
    "Commands": [
        "set get list",
        Deferred(
            "import", ".vaults.secret_import_command:import_", "Set secrets from a dotenv, JSON or YAML file."
        ),
        "versions update",
    ],
    "Deletion and backup": ["delete list-deleted recover purge backup restore"],
}


def _collect_properties(command: Callable[..., None]) -> Callable[..., None]:
    """Pass the property options that were given as one argument, ``properties``."""

    @functools.wraps(command)
    def with_properties(**values: object) -> None:
        options = {declared.name: values.pop(declared.name) for declared in PROPERTIES}
        command(properties={name: value for name, value in options.items() if value is not None}, **values)

    return with_properties


_attribute_options = combine(
    *(click.option(declared.option, help=f"{declared.description}.") for declared in PROPERTIES),
    _collect_properties,
    attribute_options(
        expires_help="Time (UTC) at which the secret expires. It is stored but not enforced.",
        not_before_help="Time (UTC) from which the secret is valid. It is stored but not enforced.",
    ),
)


@click.group("secret", cls=LazyGroup, sections=_SECTIONS)
def secret_group() -> None:
    """Manage the secrets of vaults."""


@secret_group.command("set")
@click.argument("name")
@click.option("--value", help="The value. It is visible in the process list: prefer --file.")
@click.option(
    "--file",
    type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path),
    help="Text file, or - for standard input. The trailing newline of a single line is removed.",
)
@click.option("--disabled", is_flag=True, help="Create the secret in the disabled state.")
@request_id_option
@_attribute_options
@in_vault
def set_(
    name: str,
    vault: str,
    value: str | None,
    file: Path | None,
    properties: dict[str, Any],
    attributes: Attributes,
    disabled: bool,
    request_id: str,
    common: CommonOptions,
) -> None:
    """Create a secret, or a new version of it."""
    if (value is None) == (file is None):
        raise click.UsageError("give --value or --file, and not both")
    text = read_text(file, SECRET_BYTES_MAX) if file else value or ""
    with common.connect() as pool:
        created = pool.set_secret(
            resource_name(vault, "secrets", name),
            text,
            enabled=False if disabled else None,
            not_before=attributes.not_before,
            expires=attributes.expires,
            tags=attributes.tags,
            request_id=request_id,
            **properties,
        )
    _report(created, common, f"set {created.name}", command("mhsm secret get {}", name))


@secret_group.command("get")
@click.argument("name")
@version_option
@click.option("--output", type=NEW_FILE, help="New file for the value.")
@in_vault
def get(name: str, vault: str, version: str, output: Path | None, common: CommonOptions) -> None:
    """Print the value of a secret.

    With --json, its attributes are included.
    """
    refuse_existing(output)
    with common.connect() as pool:
        response = pool.get_secret(resource_name(vault, "secrets", name, version))
    if output:
        write_new(output, response.value)
        _report(response.secret, common, f"wrote the value of {response.secret.name} to {output}", "")
    elif common.as_json:
        click.echo(json.dumps({"secret": document(response.secret), "value": response.value.decode()}))
    else:
        write_exact(response.value + b"\n")


@secret_group.command("update")
@click.argument("name")
@version_option
@click.option("--enable/--disable", "enabled", default=None, help="Enable or disable the version.")
@click.option("--clear-tags", is_flag=True, help="Remove all tags.")
@request_id_option
@_attribute_options
@in_vault
def update(
    name: str,
    vault: str,
    version: str,
    properties: dict[str, Any],
    attributes: Attributes,
    clear_tags: bool,
    enabled: bool | None,
    request_id: str,
    common: CommonOptions,
) -> None:
    """Update the attributes of a secret version. The secret's value cannot be changed."""
    replace_tags = attributes.tags or clear_tags
    changes = (enabled, attributes.not_before, attributes.expires)
    if not replace_tags and not properties and all(change is None for change in changes):
        raise click.UsageError("nothing to change: give at least one option")
    with common.connect() as pool:
        changed = pool.update_secret(
            resource_name(vault, "secrets", name, version),
            enabled=enabled,
            not_before=attributes.not_before,
            expires=attributes.expires,
            tags=attributes.tags if replace_tags else None,
            request_id=request_id,
            **properties,
        )
    _report(changed, common, f"changed {changed.name}", "mhsm secret list")


def _report(secret: secrets_pb2.Secret, common: CommonOptions, text: str, next_steps: str) -> None:
    lines = [text, *(f"  {value}" for value in property_values(secret).values() if value)]
    if not secret.attributes.enabled:
        lines.append("  disabled")
    lines.extend(f"  {name}={value}" for name, value in sorted(secret.tags.items()))
    result = {"secret": document(secret)}
    common.report(result, text=lines, next_steps=next_steps)


def _state(secret: secrets_pb2.Secret) -> str:
    if is_unreadable(secret):
        return "unreadable"
    return "enabled" if secret.attributes.enabled else "disabled"


def _report_list(secrets: list[secrets_pb2.Secret], common: CommonOptions, *, versions: bool = False) -> None:
    rows = [
        (
            version_of(entry.name) if versions else plain_name(entry.name),
            entry.content_type or "-",
            _state(entry),
            entry.attributes.created.ToJsonString(),
        )
        for entry in secrets
    ]
    titles = ("version" if versions else "name", "content type", "state", "created")
    common.report_table({"secrets": [document(entry) for entry in secrets]}, titles, rows)


add_object_commands(
    secret_group,
    ObjectType(
        word="secret",
        methods=lambda pool: ClientMethods(
            list=pool.list_secrets,
            list_versions=pool.list_secret_versions,
            list_deleted=pool.list_deleted_secrets,
            delete=pool.delete_secret,
            recover=pool.recover_deleted_secret,
            purge=pool.purge_deleted_secret,
            backup=pool.backup_secret,
            restore=pool.restore_secret,
        ),
        show_command="get",
        show=_report,
        show_list=_report_list,
        as_dict=document,
        purge_question="type the secret's name to destroy it permanently",
        help={
            "list": "List the secrets of a vault, without their values.",
            "versions": "List the versions of a secret, oldest first.",
            "delete": "Soft-delete a secret with all its versions.",
            "list-deleted": "List the soft-deleted secrets of a vault.",
            "backup": "Back up a secret and its versions to a file.",
        },
    ),
)
