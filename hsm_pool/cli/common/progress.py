"""Progress bars on standard error. They are hidden if it is not a terminal, or if --json is given."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, ProgressColumn, TaskID, TextColumn


def progress_display(*columns: ProgressColumn, as_json: bool) -> Progress:
    console = Console(stderr=True)
    return Progress(*columns, console=console, transient=True, disable=as_json or not console.is_terminal)


@contextmanager
def progress_bars(*, as_json: bool) -> Iterator[Callable[[str, int, int], None]]:
    """Yield ``progress(label, done, total)``, which updates a bar. Labels are unescaped: use constants."""
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
    with progress_display(*columns, as_json=as_json) as shown:
        tasks: dict[str, TaskID] = {}

        def progress(label: str, done: int, total: int) -> None:
            if label not in tasks:
                tasks[label] = shown.add_task(label, total=total)
            shown.update(tasks[label], completed=done, total=total)

        yield progress
