"""Reads and changes the option of ``common.azure.rest_formats`` for the nodes in a data directory."""

from __future__ import annotations

from pathlib import Path

from hsm_pool.common.azure import rest_formats
from hsm_pool.common.files.atomic_write import write_atomically


def _files(directory: Path) -> list[Path]:
    return [pki / rest_formats.FILE for pki in directory.glob("nodes/[0-9]/pki")]


def load(directory: Path) -> str | None:
    """Return the stored choice, or None if there is none or an interrupted change left the nodes unequal."""
    choices = {rest_formats.read(file) for file in _files(directory)}
    if len(choices) != 1:
        return None
    return choices.pop()


def store(directory: Path, choice: str) -> None:
    """Store a choice. The pool must be stopped."""
    for file in _files(directory):
        write_atomically(file, choice.encode())


def inherit(first_pool: Path, directory: Path) -> None:
    """Give a stopped pool that Resource Manager created the formats of the first pool."""
    store(directory, load(first_pool) or rest_formats.LEGACY)
