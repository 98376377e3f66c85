"""Command groups that list their commands in the order of use, and import them lazily for a fast start."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import click


class Deferred(NamedTuple):
    """A subcommand that is imported on first use."""

    name: str
    where: str
    """``module:attribute``. A module name that starts with a dot is relative to ``hsm_pool.cli``."""
    help: str | None
    """The summary in the group's help, or None for a hidden command."""


Sections = Mapping[str, Sequence[Deferred | str]]
"""The commands under each heading of the help. A string names ordinary subcommands, separated by spaces."""


class LazyGroup(click.Group):
    """Lists its commands in the order of ``sections`` or, without sections, in the order of declaration."""

    group_class = type  # subgroups have this class too

    def __init__(self, *arguments: Any, sections: Sections | None = None, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.deferred: dict[str, Deferred] = {}
        self.headings: dict[str, str] = {}
        for heading, entries in (sections or {}).items():
            for entry in entries:
                if isinstance(entry, Deferred):
                    self.deferred[entry.name] = entry
                    self.headings[entry.name] = heading
                else:
                    self.headings.update(dict.fromkeys(entry.split(), heading))

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002
        return list(dict.fromkeys([*self.headings, *self.commands]))

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        entry = self.deferred.get(cmd_name)
        if entry is None:
            return super().get_command(ctx, cmd_name)
        module, _, attribute = entry.where.partition(":")
        command: click.Command = getattr(importlib.import_module(module, "hsm_pool.cli"), attribute)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Let click suggest deferred commands too. By itself, it considers only ``self.commands``."""
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand as error:
            names = self.list_commands(ctx)
            raise click.NoSuchCommand(error.command_name, possibilities=names, ctx=ctx) from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands without importing any. A narrow terminal wraps a summary, and never cuts it."""
        names = self.list_commands(ctx)
        width = max(map(len, names))
        sections: dict[str, list[tuple[str, str]]] = {}
        for name in names:
            if name in self.deferred:
                summary = self.deferred[name].help
            else:
                summary = self.commands[name].get_short_help_str(limit=sys.maxsize)
            if summary is None:
                continue
            sections.setdefault(self.headings.get(name, "Commands"), []).append((name.ljust(width), summary))
        for heading, rows in sections.items():
            with formatter.section(heading):
                formatter.write_dl(rows)
