"""The ``--network`` option of ``mhsm run``."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.common.atomic_write import write_atomically

if TYPE_CHECKING:
    from hsm_pool.cloud.environment import Environment

_AZ_SIGN_IN_FILES: Final = ("config", "azureProfile.json", "service_principal_entries.json")

option = click.option(
    "--network",
    type=click.Choice(["public", "private"]),
    default="public",
    show_default=True,
    help="With private, vaults that have a private endpoint admit the program even if public access is "
    "disabled.",
)


def on_private_network(changes: Environment, credential_file: Path) -> Environment:
    """Return the environment for a program on the private network, or exit if there is no credential.

    The Azure CLI caches tokens on disk. It gets a separate directory, so that runs on one network do not use
    the tokens of the other.
    """
    if not os.access(credential_file, os.R_OK):
        fail(f"--network private must read {credential_file}, which mhsm up creates", "mhsm down\nmhsm up")
    public = Path(changes.variables["AZURE_CONFIG_DIR"])
    private = public.with_name(f"{public.name}-private")
    private.mkdir(mode=0o700, exist_ok=True)
    for name in _AZ_SIGN_IN_FILES:
        if (public / name).is_file():
            write_atomically(private / name, (public / name).read_bytes())
    return replace(changes, variables={**changes.variables, "AZURE_CONFIG_DIR": str(private)})
