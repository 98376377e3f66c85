"""Text tables. Cells are never truncated; columns that do not fit the terminal are omitted."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Sequence

from hsm_pool.cli.common.terminal import echo, escape


def print_table(titles: Sequence[str], rows: Sequence[Sequence[str]], full_view: str) -> None:
    """Print a table to standard output. If some columns do not fit the terminal, name them on standard error.

    Columns are dropped from the right, except the first. ``full_view`` is the command or option that shows
    them all.
    """
    lines = [titles, *rows]
    widths = _widths(lines)
    count = len(titles)
    if sys.stdout.isatty():
        columns = shutil.get_terminal_size().columns
        while count > 1 and sum(widths[:count]) + 2 * (count - 1) > columns:
            count -= 1
    echo(*align([line[:count] for line in lines]))
    if count < len(titles):
        echo(f"hint: no room for {', '.join(titles[count:])}: {full_view}", err=True)


def align(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return one line for each row, with the cells escaped and padded into columns."""
    widths = _widths(rows)
    return ["  ".join(map(str.ljust, map(escape, row), widths)).rstrip() for row in rows]


def _widths(rows: Sequence[Sequence[str]]) -> list[int]:
    return [max(len(escape(cell)) for cell in column) for column in zip(*rows, strict=True)]
