"""Options and naming helpers shared by the key, secret and certificate commands."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar

import click

from hsm_pool.cli.common.attribute_options import tags_of
from hsm_pool.cli.common.options import as_application

if TYPE_CHECKING:
    from google.protobuf.message import Message

F = TypeVar("F", bound=Callable[..., Any])
tag_option = click.option(
    "--tag", "tags", multiple=True, callback=tags_of, help="Tag as NAME=VALUE; repeatable."
)
version_option = click.option("--version", default="", help="Version to use; by default the newest.")


def in_vault(function: F) -> F:
    """Add --vault and the common options of a secret or certificate command."""
    return _vault_option(required=True, help="Name of the vault.")(as_application(function))


def using_keys(function: F) -> F:
    """Add the common options of a key command. --vault is optional; the default is the Managed HSM."""
    return _vault_option(default="", help="Name of the vault; by default the Managed HSM.")(
        as_application(function)
    )


def _vault_option(**settings: Any) -> Callable[[F], F]:
    return click.option("--vault", envvar="MHSM_VAULT", show_envvar=True, **settings)


def plain_name(resource: str) -> str:
    """Return the NAME part of a resource name such as vaults/VAULT/secrets/NAME/versions/VERSION."""
    return resource.split("/")[3]


def version_of(resource: str) -> str:
    """Return the version id at the end of a resource name."""
    return resource.rpartition("/")[2]


def document(found: Message) -> dict[str, Any]:
    """Convert a protobuf message to the object that --json prints."""
    from google.protobuf.json_format import MessageToDict

    result: dict[str, Any] = MessageToDict(found, preserving_proto_field_name=True)
    return result
