"""The ``mhsm env`` and ``mhsm az-setup`` commands, which point Azure SDKs and the Azure CLI at the pool."""

from __future__ import annotations

import configparser
import io
import os
import shlex
import sys
from pathlib import Path

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.files import write_new
from hsm_pool.cli.common.options import directory_options
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.terminal import warn, write_exact
from hsm_pool.cli.pool import cloud_options
from hsm_pool.cli.pool.programs.dotenv_format import dotenv_line
from hsm_pool.client.azure.azure_environment import AZ_DIRECTORY, VAULT_DOMAIN, variables
from hsm_pool.client.azure.proxy_settings import OUTER_PROXY, https_variable
from hsm_pool.client.command_lines import command, quote
from hsm_pool.client.connection import Connection, NoClient, NotAClientDirectory, RestConnection, load_running
from hsm_pool.common import effects
from hsm_pool.data_directory import development_client
from hsm_pool.errors import InvalidField, MHSMError, VaultNotFound

_CHECK_SECONDS = 5.0
_CLOUD = "MHSM"
_ENDPOINTS = (
    "management",
    "resource_manager",
    "active_directory",
    "active_directory_resource_id",
    "active_directory_graph_resource_id",
    "microsoft_graph_resource_id",
)


def _load_rest_connection(data_dir: Path) -> tuple[Connection, RestConnection]:
    connection = load_running(data_dir)
    if connection.is_machine_directory:
        raise NotAClientDirectory
    if connection.rest is None:
        fail(
            "this pool was created without the development issuer: programs must get tokens from your issuer",
            "mhsm help clients",
        )
    return connection, connection.rest


@click.command("env")
@click.option("--vault", default="", help="Point AZURE_KEYVAULT_URL at this vault, not the Managed HSM.")
@click.option(
    "--allow-missing",
    is_flag=True,
    help="Do not fail if the vault does not exist, for example because the program will create it.",
)
@click.option(
    "--proxy",
    is_flag=True,
    help="Print the variables that mhsm run sets, which route Azure's production URLs to the pool.",
)
@click.option(
    "--dotenv", is_flag=True, help="Print a .env file for an IDE or a dotenv library, not shell commands."
)
@cloud_options.identity_options()
@directory_options
def env(
    vault: str,
    allow_missing: bool,
    proxy: bool,
    dotenv: bool,
    principal: str,
    identity: str | None,
    credential: str,
    data_dir: Path,
    as_json: bool,
) -> None:
    """Print environment variables that point Azure SDKs at the pool. To set them, run eval "$(mhsm env)".

    The output includes the secret of a client that has full access to this pool.
    """
    if not proxy and (principal, credential) != (development_client.NAME, "all"):
        raise click.UsageError("--as and --credential can be used only with --proxy")
    if identity is not None and not proxy:
        raise click.UsageError("--identity can be used only with --proxy")
    if dotenv and as_json:
        raise click.UsageError("--dotenv and --json cannot be combined")
    cloud_options.check_identity(identity)
    connection, rest = _load_rest_connection(data_dir)
    if vault and not allow_missing:
        _require_vault(connection, vault)
    if proxy:
        _, gateway = cloud_options.running_gateway(data_dir)
        with effects.disposable_files():  # each run creates or refreshes the sign-in files
            changes = cloud_options.prepare_environment(
                connection, gateway, principal, credential, vault, identity
            )
        found, unset = changes.variables, changes.unset
    else:
        found, unset = variables(connection, rest, vault), ()
    if dotenv:
        exports, next_steps = _dotenv_lines(found, unset), "redirect the output to a file, such as .env"
    else:
        shell_word = quote if sys.stdout.isatty() else shlex.quote  # eval may run in a shell without $'...'
        exports = [f"unset {shell_word(name)}" for name in unset]
        if proxy and (source := https_variable(os.environ)):
            # The shell copies the value, so that the proxy's password is not printed.
            exports.append(f'export {OUTER_PROXY}="${source}"')
        exports += [f"export {name}={shell_word(value)}" for name, value in found.items()]
        next_steps = 'eval "$(...)" sets them in this shell'
    if as_json or sys.stdout.isatty():
        report(found, as_json=as_json, text=exports, next_steps=next_steps)
    else:  # a program reads this, so paths must not be escaped
        write_exact(os.fsencode("\n".join(exports) + "\n"))


def _dotenv_lines(found: dict[str, str], unset: tuple[str, ...]) -> list[str]:
    """Return the lines of a .env file, or exit. Warn if a program could get other values from it."""
    try:
        lines = [dotenv_line(name, value) for name, value in found.items()]
    except ValueError as error:
        fail(str(error), "use --json instead of --dotenv")
    if unset:
        warn(f"a .env file cannot unset variables; unset {', '.join(unset)} yourself")
    if differing := ", ".join(name for name, value in found.items() if os.environ.get(name, value) != value):
        warn(f"many dotenv readers keep variables that are already set: {differing}")
    if special := ", ".join(name for name, value in found.items() if "$" in value or "\\" in value):
        warn(f"some dotenv readers change values with a $ or a backslash: {special}")
    return lines


def _require_vault(connection: Connection, vault: str) -> None:
    """Exit if the vault is absent or soft-deleted. Only warn if the pool cannot tell, as when locked."""
    from hsm_pool.client.pool import Pool

    otherwise = "use --allow-missing if the program does this itself"
    try:
        with Pool(connection, "administrator", timeout_seconds=_CHECK_SECONDS) as pool:
            found = pool.get_vault(vault)
    except VaultNotFound as error:
        fail(
            error.message,
            command("mhsm vault list\nmhsm vault create {}", vault) + f"\n{otherwise}",
            reason=error.reason,
        )
    except InvalidField:
        raise
    except (MHSMError, NoClient) as error:
        reason = error.message if isinstance(error, MHSMError) else str(error)
        warn(f"could not check that vault {vault} exists: {reason}")
        return
    if found.HasField("deleted_time"):
        fail(f"vault {vault} is soft-deleted", command("mhsm vault recover {}", vault) + f"\n{otherwise}")


@click.command("az-setup")
@directory_options
def az_setup(data_dir: Path, as_json: bool) -> None:
    """Create a separate Azure CLI configuration that signs in to this pool instead of Entra ID."""
    connection, rest = _load_rest_connection(data_dir)
    directory = Path(connection.data_directory) / AZ_DIRECTORY
    directory.mkdir(mode=0o700, exist_ok=True)
    cloud = {f"endpoint_{name}": rest.authority for name in _ENDPOINTS}
    cloud["endpoint_resource_manager"] = rest.url
    cloud["suffix_keyvault_dns"] = f".{VAULT_DOMAIN}:{rest.url.rpartition(':')[2]}"
    for file, content in (
        ("clouds.config", {_CLOUD: cloud}),
        ("config", {"cloud": {"name": _CLOUD}, "core": {"collect_telemetry": "false"}}),
    ):
        (directory / file).unlink(missing_ok=True)
        write_new(directory / file, _ini(content))
    host = rest.url.removeprefix("https://")
    login = (
        'az login --service-principal --username "$AZURE_CLIENT_ID" --password "$AZURE_CLIENT_SECRET" '
        '--tenant "$AZURE_TENANT_ID"'
    )
    report(
        {"directory": str(directory), "hsm_name": host},
        as_json=as_json,
        text=f"prepared {directory}; the pool's --hsm-name is {host}",
        next_steps=f"mhsm env\n{login}",
    )


def _ini(sections: dict[str, dict[str, str]]) -> bytes:
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_dict(sections)
    text = io.StringIO()
    parser.write(text)
    return text.getvalue().encode()
