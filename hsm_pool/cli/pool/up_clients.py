"""The ``mhsm up`` options that help client programs that cannot read the pool's data directory.

An example is a program in another container. With these options, the user chooses the credentials of the
pool's built-in OAuth client in advance, and exports the pool's CA certificates to a directory that the
programs can read.
"""

from __future__ import annotations

import os
import re
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.input_files import read_token
from hsm_pool.cli.common.options import EXISTING_FILE
from hsm_pool.cli.pool import up_variables
from hsm_pool.cli.pool.pool_settings import require_stopped
from hsm_pool.client import development_client
from hsm_pool.client.connection import load_connection
from hsm_pool.common.atomic_write import write_atomically

F = TypeVar("F", bound=Callable[..., Any])
_SECRET_VARIABLE: Final = "MHSM_CLIENT_SECRET"  # noqa: S105 - a name
_SECRET: Final = re.compile(r"[!-~]{16,256}")
_SECRET_FILE_BYTES_MAX: Final = 4096
_PUBLIC_MODE: Final = 0o644


def options(function: F) -> F:
    """Add --tenant-id, --client-id, --client-secret-file and --export-ca."""
    for option in (
        click.option(
            "--export-ca",
            type=click.Path(file_okay=False, path_type=Path),
            metavar="DIRECTORY",
            help="Write the pool's CA certificates to mhsm-ca.crt, mhsm-ca-bundle.crt and "
            "mhsm-truststore.p12 in this directory, replacing an earlier export.",
        ),
        click.option(
            "--client-secret-file",
            type=EXISTING_FILE,
            help="File with a secret for the development client, which is saved for later starts. You can "
            f"set {_SECRET_VARIABLE} instead. By default the secret is random.",
        ),
        click.option(
            "--client-id",
            type=click.UUID,
            help="Additional client id with which the development client can sign in. It is saved for "
            "later starts.",
        ),
        click.option(
            "--tenant-id",
            "pool_id",
            type=click.UUID,
            callback=lambda _context, _parameter, value: value and value.hex,
            help="GUID that a new pool uses as its tenant id, subscription id and pool id. By default it "
            "is random.",
        ),
    ):
        function = option(function)
    return function


def chosen_credentials(
    context: click.Context, client_id: uuid.UUID | None, secret_file: Path | None
) -> dict[str, str]:
    """Return the OAuth client ID and secret that the user chose for the pool's development client.

    The token issuer stores each of the two values in its own file, so the result maps file names to file
    contents. Exit with an error if the secret is invalid.
    """
    source, secret = _SECRET_VARIABLE, up_variables.take_secret(context, _SECRET_VARIABLE)
    if secret_file:
        if secret:
            raise click.UsageError(f"--client-secret-file and {_SECRET_VARIABLE} cannot be combined")
        source, secret = str(secret_file), read_token(secret_file, _SECRET_FILE_BYTES_MAX)
    if (secret or secret_file) and not _SECRET.fullmatch(secret):
        raise click.UsageError(
            f"{source}: the client secret must have 16 to 256 ASCII characters, without spaces"
        )
    files = {development_client.CLIENT_ID_FILE: str(client_id or ""), development_client.SECRET_FILE: secret}
    return {name: value for name, value in files.items() if value}


def store_credentials(directory: Path, chosen: dict[str, str]) -> None:
    """Save the client id and secret that the user chose, or exit if the pool cannot use them.

    ``chosen`` is the result of :func:`chosen_credentials`.
    """
    issuer = directory / "token-issuer"
    if chosen and not (issuer.is_dir() and (directory / "clients" / "administrator.crt").is_file()):
        fail("client credentials need a pool that runs on one machine and has the development issuer")
    for name, value in chosen.items():
        file = issuer / name
        if file.is_file() and file.read_text(encoding="utf-8") == value:
            continue
        require_stopped(directory, "credentials")
        write_atomically(file, value.encode())


def check_export_directory(target: Path) -> None:
    """Create the directory of --export-ca, or exit if this user cannot write to it."""
    target.mkdir(parents=True, exist_ok=True)
    if not os.access(target, os.W_OK | os.X_OK):
        fail(
            f"--export-ca: user {os.geteuid()} cannot write to {target}",
            "make the directory writable for that user, or choose another",
        )


def export_authorities(directory: Path, target: Path) -> None:
    """Export a running pool's CA certificates to three files in ``target``.

    mhsm-ca.crt has only the pool's CAs. mhsm-ca-bundle.crt has the pool's and the system's CAs.
    mhsm-truststore.p12 is that bundle in the form of a Java trust store.
    """
    from hsm_pool.client.azure_environment import write_authorities
    from hsm_pool.cloud.environment import java_trust_store
    from hsm_pool.cloud.settings import authority_files

    connection = load_connection(directory)
    own = [Path(connection.client_ca_file)]
    if connection.gateway:
        own += authority_files(connection.gateway.ca_file)
    alone, bundle, trust_store = (
        target / f"mhsm-{name}" for name in ("ca.crt", "ca-bundle.crt", "truststore.p12")
    )
    write_atomically(alone, b"".join(map(Path.read_bytes, own)))
    write_authorities(bundle, *own)
    write_atomically(trust_store, java_trust_store(bundle.read_bytes()))
    for file in (alone, bundle, trust_store):
        file.chmod(_PUBLIC_MODE)  # the programs run as other users
