"""Lists the commands of a click group."""

from __future__ import annotations

from collections.abc import Iterator

import click


def command_names(command: click.Command, name: str) -> Iterator[str]:
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            yield from command_names(command.get_command(context, child), f"{name} {child}")
    else:
        yield name
