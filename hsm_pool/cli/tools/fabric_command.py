"""mhsm fabric: starts mhsm-fabric, a separate program without any code that handles keys."""

from __future__ import annotations

import os
import sys

import click


@click.command(context_settings={"ignore_unknown_options": True}, add_help_option=False)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def fabric(arguments: tuple[str, ...]) -> None:
    """Patch, drain, restart and fail over partitions.

    This starts the program mhsm-fabric with ARGUMENTS.
    """
    os.execv(sys.executable, [sys.executable, "-P", "-m", "fabric_controller", *arguments])  # noqa: S606
