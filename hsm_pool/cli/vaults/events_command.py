"""mhsm events: list or follow the events of a vault, without a webhook."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Final

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.input_files import read_token
from hsm_pool.cli.common.options import EXISTING_FILE, directory_options
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.suggestions import with_pool_options
from hsm_pool.cli.common.terminal import echo
from hsm_pool.client.azure.vault_events import Event, EventReader, EventsUnavailable
from hsm_pool.client.command_lines import command
from hsm_pool.client.connection import load_connection
from hsm_pool.limits import TOKEN_BYTES_MAX

_WATCHER: Final = "mhsm-events"


@click.command("events")
@click.argument("vault")
@click.option("--follow", is_flag=True, help="Keep printing new events; with --json, one object per line.")
@click.option("--stop", is_flag=True, help="Stop recording the vault's events. Subscriptions continue.")
@click.option("--token-file", type=EXISTING_FILE, help="File with a bearer token of the caller.")
@directory_options
def events(
    *, vault: str, follow: bool, stop: bool, token_file: Path | None, data_dir: Path, as_json: bool
) -> None:
    """List the events of a vault: new versions, near expiry, expiry and access policy changes.

    The pool records a vault's events from the first use of this command until --stop, and while the vault has
    an Event Grid subscription.
    """
    if follow and stop:
        raise click.UsageError("--follow and --stop cannot be used together")
    token = read_token(token_file, TOKEN_BYTES_MAX) if token_file else ""
    try:
        reader = EventReader(load_connection(data_dir), vault, _WATCHER, token)
        _run(reader, vault, follow=follow, stop=stop, as_json=as_json)
    except EventsUnavailable as error:
        fail(str(error), "mhsm help events")


def _run(reader: EventReader, vault: str, *, follow: bool, stop: bool, as_json: bool) -> None:
    if stop:
        reader.unwatch()
        report({"vault": vault, "watched": False}, as_json=as_json, text=f"stopped watching vault {vault}")
        return
    reader.watch()
    found = _read(reader, 0)
    if not found and not as_json:
        end = with_pool_options(command("mhsm events {} --stop", vault))
        echo(f"no events yet: vault {vault} is watched until you run {end}", err=True)
    if as_json and not follow:
        report({"events": found, "lost": reader.lost}, as_json=True, text="")
        return
    while True:
        for event in found:
            fields = (event["eventTime"][:19] + "Z", event["eventType"], event["data"]["Id"])
            report(event, as_json=as_json, text="  ".join(fields))
        if not follow:
            return
        found = _read(reader, math.inf)


def _read(reader: EventReader, wait_seconds: float) -> list[Event]:
    before = reader.lost
    found = reader.read(wait_seconds)
    if reader.lost > before:
        echo(f"{reader.lost - before} older events of the pool's vaults were overwritten", err=True)
    return found
