"""The option ``mhsm up --disable-hardening``."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.terminal import warn
from hsm_pool.client.connection import NoConnection, load_connection
from hsm_pool.common.process.process_environment import DISABLE_HARDENING, OPTIONAL_MEASURES
from hsm_pool.node.process_control.process_facts import supervisor_process_id


def _parse(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> list[str]:
    names = " ".join(values).replace(",", " ").split()
    return sorted({click.Choice(OPTIONAL_MEASURES).convert(name, parameter, context) for name in names})


option: Final = click.option(
    "--disable-hardening",
    metavar="MEASURES",
    multiple=True,
    callback=_parse,
    envvar=DISABLE_HARDENING,
    show_envvar=True,
    help=f"Start without these comma-separated hardening measures: {', '.join(OPTIONAL_MEASURES)}. It is not "
    "saved. The variable also applies to the temporary pools of other commands and of pytest.",
)


def apply(directory: Path, measures: list[str]) -> None:
    """Pass the choice to the processes that this command starts. Exit if the pool runs with another."""
    os.environ.pop(DISABLE_HARDENING, None)
    if not measures:
        return
    with suppress(NoConnection):
        if supervisor_process_id(directory) and load_connection(directory).disabled_hardening != measures:
            fail(
                "the pool is running: stop it to change its hardening",
                "mhsm down\nthen run this command again",
            )
    os.environ[DISABLE_HARDENING] = ",".join(measures)
    warn(f"disabled hardening: {', '.join(measures)}")
