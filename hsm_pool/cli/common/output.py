"""Prints a command's result as one JSON object, or as text with a suggested next command."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import click

from hsm_pool.cli.common.suggestions import print_next_steps, with_pool_options
from hsm_pool.cli.common.terminal import echo
from hsm_pool.errors import VersionUnreadable

OUTPUT_IS_TAKEN = "hsm_pool.cli.output_is_taken"
"""Click context key that is true if a file is being written to standard output."""


def format_count(count: int, noun: str) -> str:
    """Return a number with a noun in the singular or its regular plural, such as "1 key" or "2 keys"."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def is_unreadable(version: Any) -> bool:
    """Return whether a listed Key, Secret or Certificate is the placeholder of an unreadable version."""
    return VersionUnreadable.tag in version.tags and not version.attributes.created.seconds


def report(value: dict[str, Any], *, as_json: bool, text: str | Sequence[str], next_steps: str = "") -> None:
    """Print a command's result, either as one JSON object or as text followed by suggested next steps.

    ``text`` is one line or a list of lines; a newline inside a line is escaped. ``next_steps`` has one
    suggested command or hint per line.
    """
    if as_json:
        click.echo(json.dumps(value))
        return
    context = click.get_current_context(silent=True)
    taken = context is not None and context.meta.get(OUTPUT_IS_TAKEN, False)
    echo(*([text] if isinstance(text, str) else text), err=taken)
    if not taken:  # a suggested command would need a file name
        print_next_steps(with_pool_options(next_steps))
