"""mhsm token: get bearer tokens from the pool's built-in development token issuer."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import click

from hsm_pool.cli.common.exit_codes import UNREACHABLE, fail
from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.options import NEW_FILE, directory_options
from hsm_pool.cli.common.output import report
from hsm_pool.client.command_lines import command
from hsm_pool.client.connection import Connection, load_connection
from hsm_pool.client.tokens import AdministratorDenied, NoIssuer, development_token
from hsm_pool.errors import MHSMError

_ROLES_SECONDS = 2.0


@click.command("token")
@click.option("--as", "name", required=True, help="Principal name; each name has its own object id.")
@click.option("--group", "groups", multiple=True, help="Group that the principal belongs to; repeatable.")
@click.option("--output", type=NEW_FILE, required=True, help="File for the token.")
@directory_options
def token(name: str, groups: tuple[str, ...], output: Path, data_dir: Path, as_json: bool) -> None:
    """Get a bearer token from the pool's built-in issuer. Requires the administrator's certificate."""
    refuse_existing(output)
    try:
        connection = load_connection(data_dir)
        issued = development_token(connection, name, groups)
    except AdministratorDenied as error:
        fail(str(error), "mhsm help tokens")
    except NoIssuer as error:
        fail(str(error), "mhsm status", UNREACHABLE)
    write_new(output, issued["access_token"].encode())
    assignee = issued["groups"][-1] if issued["groups"] else issued["oid"]
    next_steps = ""
    if not as_json and not _has_role(connection, [issued["oid"], *issued["groups"]]):
        next_steps = command("mhsm role assignment create --role {} --assignee {}", "Crypto User", assignee)
    report(
        {
            "principal_id": issued["oid"],
            "groups": issued["groups"],
            "expires": issued["exp"],
            "output": str(output),
        },
        as_json=as_json,
        text=[
            f"wrote a token of {name} to {output}; principal {issued['oid']}",
            *(f"  group {group} {found}" for group, found in zip(groups, issued["groups"], strict=True)),
        ],
        next_steps=next_steps,
    )


def _has_role(connection: Connection, principals: list[str]) -> bool:
    """Return whether one of the principals has a role assignment, or False if the pool cannot tell."""
    from hsm_pool.client.pool import Pool  # slow to import

    with suppress(MHSMError), Pool(connection, "administrator", timeout_seconds=_ROLES_SECONDS) as pool:
        return any(next(pool.list_role_assignments("", principal), None) for principal in principals)
    return False
