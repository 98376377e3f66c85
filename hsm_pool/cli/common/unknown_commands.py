"""Suggests a command for a misspelled name, or for the name that az and other tools use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import click

_SYNONYMS: Final = (
    ("up", "start"),
    ("down", "stop"),
    ("run", "exec"),
    ("show", "get"),
    ("create", "set", "add"),
    ("delete", "remove", "rm"),
    ("list", "ls"),
    ("vault", "keyvault"),
    ("certificate", "cert"),
    ("fabric", "controller", "patch", "failover", "drain", "rollback"),
)


def check_command_path(context: click.Context, words: Sequence[str]) -> None:
    """Raise UsageError if the words name an unknown command, at any depth, that resembles a known one."""
    for word in words:
        group = context.command
        if not isinstance(group, click.Group) or word.startswith("-"):
            return
        command = group.get_command(context, word)
        if command is None:
            if similar := similar_name(word, group.list_commands(context)):
                raise click.UsageError(f"No such command {word!r}. Did you mean {similar!r}?", context)
            return
        context = click.Context(command, context, word)


def similar_name(word: str, names: Sequence[str]) -> str:
    """Return the name that is a synonym of ``word`` or closest to it, or "" if none is close."""
    from difflib import get_close_matches  # only needed after a mistake

    word = word.lower()
    synonyms = [name for group in _SYNONYMS if word in group for name in group if name in names]
    return next(iter(synonyms or get_close_matches(word, names, n=1, cutoff=0.7)), "")
