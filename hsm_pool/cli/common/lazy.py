"""Command groups that import each command only when it is used, to keep startup fast."""

from __future__ import annotations

import importlib
from typing import Any, NamedTuple

import click


class Deferred(NamedTuple):
    """Describes a subcommand that is not imported until it is used.

    ``where`` is its import path, as ``module:attribute``. ``help`` is the one-line description that the
    group's help shows.
    """

    where: str
    help: str


class LazyGroup(click.Group):
    """A click group whose subcommands can be imported on first use. It also accepts ordinary subcommands."""

    def __init__(self, *arguments: Any, deferred: dict[str, Deferred], **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.deferred = deferred

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of the group's commands, in the order in which the help lists them.

        If all commands are lazily imported, they keep the order of their declaration. Otherwise they are
        sorted.
        """
        own = super().list_commands(ctx)
        return sorted([*self.deferred, *own]) if own else list(self.deferred)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        entry = self.deferred.get(cmd_name)
        if entry is None:
            return super().get_command(ctx, cmd_name)
        module, _, attribute = entry.where.partition(":")
        command: click.Command = getattr(importlib.import_module(module), attribute)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the help's command list without importing the deferred commands."""
        names = self.list_commands(ctx)
        width = formatter.width - 6 - max(map(len, names))
        rows = []
        for name in names:
            known = self.deferred.get(name)
            rows.append((name, known.help if known else self.commands[name].get_short_help_str(width)))
        with formatter.section("Commands"):
            formatter.write_dl(rows)
