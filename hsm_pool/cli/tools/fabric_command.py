"""mhsm fabric: starts mhsm-fabric, a separate program without any code that handles keys."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import click

from hsm_pool.common.process import interpreter


@click.command(context_settings={"ignore_unknown_options": True}, add_help_option=False)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def fabric(arguments: tuple[str, ...]) -> None:
    """Patch, drain, restart and fail over partitions.

    This starts the program mhsm-fabric with ARGUMENTS.
    """
    if arguments[:1] in {("patch",), ("replace",), ("resume",), ("rollback",)}:
        _renew_repository(arguments)
    command = interpreter.module_command("fabric_controller", *arguments)
    os.execv(command[0], command)  # noqa: S606


def _renew_repository(arguments: tuple[str, ...]) -> None:
    """The supervisor does this too, but not at once after the machine has been suspended."""
    from hsm_pool.cli.common.options import data_directory_option  # the other commands need none of these
    from hsm_pool.cli.common.terminal import warn
    from hsm_pool.node.supervisor.firmware_renewal import renew_if_due

    @click.command(
        context_settings={"ignore_unknown_options": True, "allow_extra_args": True}, add_help_option=False
    )
    @data_directory_option
    def renew(data_dir: Path) -> None:
        if failure := renew_if_due(data_dir):
            warn(f"the development firmware repository was not renewed: {failure}")

    with suppress(click.UsageError):  # mhsm-fabric reports it
        renew.main(arguments, standalone_mode=False)
