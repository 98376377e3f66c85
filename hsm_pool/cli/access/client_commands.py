"""mhsm client: create and renew client certificates."""

from __future__ import annotations

from pathlib import Path

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import directory_options
from hsm_pool.cli.common.output import report
from hsm_pool.client.command_lines import command
from hsm_pool.common import timestamps
from hsm_pool.data_directory.development_client import PRINCIPAL_NAME
from hsm_pool.data_directory.pool_files import client_names, pool_settings
from hsm_pool.node.provisioning import client_renewal
from hsm_pool.node.provisioning.pki import SHORT_VALIDITY, Authority


@click.group("client", cls=LazyGroup)
def client_group() -> None:
    """Manage client certificates. A client's permissions come from its role assignments."""


@client_group.command("create", short_help="Create a client and its certificate.")
@click.argument("name")
@directory_options
def create(name: str, data_dir: Path, as_json: bool) -> None:
    """Create the client client/NAME and its certificate, valid for 825 days. The client has no roles yet."""
    _check_name(name)
    if not (data_dir / "pool.json").is_file():
        fail(f"{data_dir} is not a pool's data directory", "mhsm up")
    pool_id = pool_settings(data_dir)["pool_id"]
    base = data_dir / "clients" / name
    certificate_file, key_file = base.with_suffix(".crt"), base.with_suffix(".key")
    refuse_existing(certificate_file, key_file)
    ca = Authority.read(data_dir / "pki/client-ca.crt")
    certificate, key = ca.issue(f"spiffe://{pool_id}/client/{name}", validity=SHORT_VALIDITY)
    write_new(key_file, key)
    write_new(certificate_file, certificate)
    report(
        {
            "principal_id": f"client/{name}",
            "certificate_file": str(certificate_file),
            "key_file": str(key_file),
        },
        as_json=as_json,
        text=f"created client/{name}: {certificate_file}",
        next_steps=command(
            "mhsm role assignment create --role {} --assignee {}", "Crypto User", f"client/{name}"
        ),
    )


@client_group.command("renew")
@click.argument("name", required=False)
@click.option("--all", "everyone", is_flag=True, help="Renew the certificates of all clients.")
@directory_options
def renew(name: str | None, everyone: bool, data_dir: Path, as_json: bool) -> None:
    """Renew the certificate of client/NAME, even if it has expired. The new one is valid for 825 days.

    The client's key, principal and roles stay the same. A certificate that still has more than 825 days left
    is not replaced. The pool does not have to be running.
    """
    if everyone == (name is not None):
        raise click.UsageError("give either NAME or --all")
    if name is not None:
        _check_name(name)
    if not (data_dir / "pool.json").is_file():
        fail(f"{data_dir} is not a pool's data directory", "use --data-dir to select the pool")
    try:
        names = [name] if name else client_names(data_dir)
        renewals = [client_renewal.prepare(data_dir, entry) for entry in names]
    except client_renewal.NotRenewable as error:
        fail(str(error), "mhsm help pools")
    for renewal in renewals:
        client_renewal.store(renewal)
    clients = [
        {
            "principal_id": f"client/{renewal.name}",
            "certificate_file": str(renewal.file),
            "renewed": renewal.new_pem is not None,
            "expires": timestamps.from_datetime(renewal.expires),
        }
        for renewal in renewals
    ]
    report(
        {"clients": clients},
        as_json=as_json,
        text=[
            f"{'renewed' if entry.new_pem else 'kept'} client/{entry.name}: valid until "
            f"{entry.expires:%Y-%m-%d}"
            for entry in renewals
        ],
    )


def _check_name(name: str) -> None:
    if not PRINCIPAL_NAME.fullmatch(name):
        fail("a client's name must have 1-64 characters of 0-9 a-z A-Z and hyphen")
