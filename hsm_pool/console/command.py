"""mhsm console: serve the web console."""

from __future__ import annotations

import ipaddress
import json
import os
import signal
import socket
import sys
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

import click

from hsm_pool.cli.common.exit_codes import USAGE, fail
from hsm_pool.cli.common.input_files import read_token
from hsm_pool.cli.common.options import EXISTING_FILE, data_directory_option, json_option
from hsm_pool.cli.common.runner import typed_errors
from hsm_pool.cli.common.terminal import echo
from hsm_pool.console import browser

if TYPE_CHECKING:
    from starlette.types import ASGIApp

_SECRET_VARIABLE = "MHSM_CONSOLE_SECRET"  # noqa: S105 - the name of a variable
_SECRET_LENGTH_MIN = 16
_SECRET_BYTES_MAX = 1024
_CONNECTIONS_MAX = 128
_SHUTDOWN_SECONDS = 3


@click.command()
@click.option("--no-browser", is_flag=True, help="Only print the link.")
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=0,
    envvar="MHSM_CONSOLE_PORT",
    show_envvar=True,
    metavar="PORT",
    help="Port to serve on; a free one by default.",
)
@click.option(
    "--listen",
    metavar="ADDRESS",
    default="127.0.0.1",
    show_default=True,
    help="IP address to serve on. Any address but loopback requires a secret.",
)
@click.option(
    "--secret-file",
    type=EXISTING_FILE,
    help=f"File with a secret to sign in with, in place of the one-time link; or set {_SECRET_VARIABLE}.",
)
@click.option(
    "--allow-host",
    "hosts",
    metavar="NAME",
    multiple=True,
    envvar="MHSM_CONSOLE_HOSTS",
    show_envvar=True,
    help="Host name under which browsers reach the console, besides localhost; repeatable.",
)
@click.option(
    "--as",
    "client",
    metavar="NAME",
    default="",
    help="Client whose certificate is used for every request; by default the same clients as other commands.",
)
@click.option("--token-file", type=EXISTING_FILE, help="Bearer token to use in place of a certificate.")
@data_directory_option
@json_option
@typed_errors
def console(
    no_browser: bool,
    port: int,
    listen: str,
    secret_file: Path | None,
    hosts: tuple[str, ...],
    client: str,
    token_file: Path | None,
    data_dir: Path,
    as_json: bool,
) -> None:
    """Serve the web console until interrupted, and print a link that signs in one browser.

    The console is a client of the pool with your roles. It keeps running while the pool is stopped.
    """
    from hsm_pool.console.app import create_app
    from hsm_pool.console.clients import Clients
    from hsm_pool.console.sessions import Sessions

    try:
        address = ipaddress.ip_address(listen)
    except ValueError:
        raise click.BadParameter("must be an IP address", param_hint="--listen") from None
    if client and token_file:
        raise click.UsageError("give --as or --token-file, not both")
    secret = _secret(secret_file)
    if not secret and not address.is_loopback:
        fail(f"--listen {address} requires a secret", f"set {_SECRET_VARIABLE}, or give --secret-file", USAGE)
    family = socket.AF_INET6 if address.version == 6 else socket.AF_INET
    with socket.create_server((str(address), port), family=family) as listener:
        port = listener.getsockname()[1]
        clients = Clients(data_dir.absolute(), client, token_file and token_file.absolute())
        sessions = Sessions("mhsm-console", secret)
        app = create_app(clients, sessions, hosts)
        host = "localhost" if address.is_unspecified else f"[{address}]" if address.version == 6 else address
        url = f"http://{host}:{port}/" + ("" if secret else f"sign-in?token={sessions.link_token}")
        # The server re-raises the signal that stopped it, but stopping is this command's normal end.
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: sys.exit(0))
        click.echo(json.dumps({"url": url}) if as_json else url)
        echo(
            "the console runs until you press Ctrl-C" + ("" if secret else "; the link works once"), err=True
        )
        with nullcontext() if no_browser else browser.opened(url, is_secret=not secret):
            _serve(app, listener)


def _secret(file: Path | None) -> str:
    """Return the sign-in secret, or "". Its variable is removed, so that no child process inherits it."""
    variable = os.environ.pop(_SECRET_VARIABLE, "").strip()
    secret = read_token(file, _SECRET_BYTES_MAX) if file else variable
    if (file or secret) and len(secret) < _SECRET_LENGTH_MIN:
        fail(f"the secret must have at least {_SECRET_LENGTH_MIN} characters", "openssl rand -hex 16", USAGE)
    return secret


def _serve(app: ASGIApp, listener: socket.socket) -> None:
    import uvicorn

    from hsm_pool.console.connections import EvictingProtocol

    config = uvicorn.Config(
        app,
        http=EvictingProtocol,
        ws="none",
        log_level="warning",
        access_log=False,  # it would contain the link
        proxy_headers=False,
        server_header=False,
        backlog=_CONNECTIONS_MAX,
        limit_concurrency=_CONNECTIONS_MAX,
        timeout_graceful_shutdown=_SHUTDOWN_SECONDS,
    )
    uvicorn.Server(config).run([listener])
