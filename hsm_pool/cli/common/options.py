"""Defines the options that commands share, and connects to the pool that those options select."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from hsm_pool.cli.common.input_files import read_token
from hsm_pool.cli.common.runner import typed_errors
from hsm_pool.client.connection import default_data_directory
from hsm_pool.limits import TOKEN_BYTES_MAX

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool

F = TypeVar("F", bound=Callable[..., Any])

EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
NEW_FILE = click.Path(path_type=Path)
"""An output file. The command checks that it does not exist, with ``files.refuse_existing``."""

request_id_option = click.option(
    "--request-id",
    default=lambda: str(uuid.uuid4()),  # generated here, so that a failure message can include it
    help="Idempotency key, to retry a request whose outcome is unknown.",
)
data_directory_option = click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    default=default_data_directory,
    envvar="MHSM_DATA_DIR",
    show_envvar=True,
    help="Data directory of the pool.",
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


def common_options(function: F) -> F:
    """Add the options of a command that calls the pool, and map its errors to exit codes."""
    with_timeout = click.option(
        "--timeout",
        type=click.FloatRange(0.1, 600),
        metavar="SECONDS",
        help="Time limit for each call to the pool.",
    )(typed_errors(function))
    with_token = click.option(
        "--token-file",
        type=EXISTING_FILE,
        help="File with a bearer token to use in place of a client certificate.",
    )(with_timeout)
    return json_option(data_directory_option(with_token))


def _caller_options(default: str) -> Callable[[F], F]:
    """Return a decorator that adds the common options and --as, which selects the client certificate.

    Args:
        default: The client to use if --as is not given.
    """
    as_client = click.option(
        "--as",
        "client",
        metavar="NAME",
        default=default,
        show_default=True,
        help="Client whose certificate to authenticate with. To add a client, run mhsm client create.",
    )

    def decorate(function: F) -> F:
        return as_client(common_options(function))

    return decorate


as_administrator = _caller_options("administrator")
as_application = _caller_options("application")


def connect(common: dict[str, Any], client: str = "") -> Pool:
    """Connect to the selected pool, with --token-file if given, otherwise with a client certificate.

    Args:
        common: The command's options.
        client: The client name, or "" to use --as.
    """
    from hsm_pool.client.pool import Pool

    file = common["token_file"]
    token = read_token(file, TOKEN_BYTES_MAX) if file else None
    caller = client or common["client"]
    return Pool.connect(common["data_dir"], caller, token=token, timeout_seconds=common["timeout"])
