"""Defines the options that commands share, and connects to the pool that those options select.

Related options reach a command as one dataclass: :func:`combine` joins their decorators, and :func:`collect`
builds the dataclass from their values.
"""

from __future__ import annotations

import functools
import json
import os
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from hsm_pool.cli.common import suggestions
from hsm_pool.cli.common.files import reject_stdout
from hsm_pool.cli.common.input_files import read_token
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.plain_table import print_table
from hsm_pool.cli.common.runner import typed_errors
from hsm_pool.client.connection import default_data_directory
from hsm_pool.limits import PARTITIONS, TOKEN_BYTES_MAX

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
NEW_FILE = suggestions.NEW_FILE
"""An output file. The command checks that it does not exist, with ``files.refuse_existing``."""


def _require_readable(_context: click.Context, _parameter: click.Parameter, directory: Path) -> Path:
    with suppress(OSError):  # the command reports a missing directory
        owner = directory.stat().st_uid
        if not os.access(directory, os.R_OK):
            raise click.BadParameter(
                f"{str(directory)!r} is not readable. It belongs to user {owner}, so run the command as that "
                "user (in a container, with --user)"
            )
    return directory


request_id_option = click.option(
    "--request-id",
    default=lambda: str(uuid.uuid4()),  # generated here, so that a failure message can include it
    help="Idempotency key, to retry a request whose outcome is unknown.",
)
data_directory_option = click.option(
    "--data-dir",
    type=click.Path(path_type=Path, readable=False),
    callback=_require_readable,
    default=default_data_directory,
    envvar="MHSM_DATA_DIR",
    show_envvar=True,
    help="Data directory of the pool.",
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
output_directory_option = functools.partial(
    click.option, type=click.Path(path_type=Path), callback=reject_stdout, required=True
)
partition_option = functools.partial(
    click.option, "--partition", type=click.IntRange(0, PARTITIONS - 1), metavar="INDEX"
)
"""Call it with the help text, and with a default if there is one."""


def combine(*decorators: Decorator) -> Decorator:
    """Return one decorator with the effect of writing ``decorators`` above a function, in this order."""

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        for decorator in reversed(decorators):
            function = decorator(function)
        return function

    return decorate


def collect(parameter: str, group: type[Any]) -> Decorator:
    """Return a decorator that passes the options named like the fields of ``group`` as one ``parameter``.

    A field keeps its default if the command has no such option.
    """

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def with_group(*arguments: object, **values: object) -> object:
            names = [field.name for field in fields(group) if field.name in values]
            values[parameter] = group(**{name: values.pop(name) for name in names})
            return function(*arguments, **values)

        return with_group

    return decorate


@dataclass(frozen=True, slots=True)
class CommonOptions:
    data_dir: Path
    as_json: bool = False
    token_file: Path | None = None
    timeout: float | None = None
    client: str = "administrator"
    """The value of --as. A command without that option runs as the administrator."""

    def read_token(self) -> str | None:
        return read_token(self.token_file, TOKEN_BYTES_MAX) if self.token_file else None

    def connect(self) -> Pool:
        """Connect to the selected pool, with --token-file if given, otherwise with a client certificate."""
        from hsm_pool.client import region_files

        if (state := region_files.condition(self.data_dir)) != "running":
            raise region_files.ControlFailed(
                f"this region is {state}: start it, or use the other one (see mhsm region status)"
            )
        return self.connect_to(self.data_dir)

    def connect_to(self, directory: Path) -> Pool:
        """Connect even if the region is stopped, for commands that start it or skip it."""
        from hsm_pool.client.pool import Pool

        return Pool.connect(directory, self.client, token=self.read_token(), timeout_seconds=self.timeout)

    def report(self, value: dict[str, Any], *, text: str | Sequence[str], next_steps: str = "") -> None:
        report(value, as_json=self.as_json, text=text, next_steps=next_steps)

    def report_table(
        self, value: dict[str, Any], titles: Sequence[str], rows: Sequence[Sequence[str]]
    ) -> None:
        if self.as_json:
            click.echo(json.dumps(value))
        else:
            print_table(titles, rows, "--json")


timeout_option = click.option(
    "--timeout",
    type=click.FloatRange(0.1, 600),
    metavar="SECONDS",
    help="Time limit for each call to the pool.",
)
directory_options = combine(json_option, data_directory_option, typed_errors)
"""The options of a command that works with a pool's data directory. Errors are mapped to exit codes."""
common_options = combine(
    directory_options,
    click.option(
        "--token-file",
        type=EXISTING_FILE,
        help="File with a bearer token to use in place of a client certificate.",
    ),
    timeout_option,
    collect("common", CommonOptions),
)


def _client_option(default: str) -> Decorator:
    return click.option(
        "--as",
        "client",
        metavar="NAME",
        default=default,
        show_default=True,
        help="Client whose certificate to authenticate with. To add a client, run mhsm client create.",
    )


as_administrator = combine(_client_option("administrator"), common_options)
as_application = combine(_client_option("application"), common_options)
vault_option = functools.partial(click.option, "--vault", envvar="MHSM_VAULT", show_envvar=True)
using_keys = combine(
    vault_option(default="", help="Name of the vault; by default the Managed HSM."), as_application
)
"""The options of a key command."""
