"""Rebuilds the controller's state from journal entries, without a file."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from fabric_controller.work import Entry, Work, fold


def replay(entries: Iterable[Entry], pool: Collection[int]) -> Work:
    """Replay a whole journal and return the resulting state."""
    work = Work()
    for entry in entries:
        work = fold(work, entry, pool)
    return work
