"""Options and naming helpers shared by the key, secret and certificate commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from hsm_pool.cli.common.options import as_application, combine, vault_option

if TYPE_CHECKING:
    from google.protobuf.message import Message

version_option = click.option("--version", default="", help="Version to use; by default the newest.")
in_vault = combine(vault_option(required=True, help="Name of the vault."), as_application)
"""The options of a secret or certificate command."""


def resource_name(vault: str, collection: str, name: str, version: str = "") -> str:
    return f"vaults/{vault}/{collection}/{name}" + (f"/versions/{version}" if version else "")


def plain_name(resource: str) -> str:
    """Return the NAME part of a resource name such as vaults/VAULT/secrets/NAME/versions/VERSION."""
    return resource.split("/")[3]


def version_of(resource: str) -> str:
    return resource.rpartition("/")[2]


def document(message: Message) -> dict[str, Any]:
    from google.protobuf.json_format import MessageToDict

    result: dict[str, Any] = MessageToDict(message, preserving_proto_field_name=True)
    return result
