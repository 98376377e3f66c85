"""Writes the output files of commands.

A file is never overwritten or left half-written, and by default only its owner can read it. The path ``-``
means standard output; the command's messages then go to standard error.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TypeVar

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.output import OUTPUT_IS_TAKEN
from hsm_pool.cli.common.terminal import write_exact
from hsm_pool.common.files.atomic_write import write_new_file

T = TypeVar("T", str, Path)


def refuse_existing(*paths: Path | None) -> None:
    """Exit unless all of these output files can be created. Commands call this before they do any work."""
    files = [os.path.normcase(os.path.realpath(path)) for path in paths if path and str(path) != "-"]
    for path in filter(None, paths):
        if str(path) == "-":
            _take_standard_output()
        elif _exists(path):
            fail(f"{path} exists and is not overwritten", "choose another name or move it away")
        elif not (path.parent.is_dir() and os.access(path.parent, os.W_OK | os.X_OK)):
            fail(
                f"{path} cannot be written: its directory is missing or not writable",
                "create the directory, or choose another",
            )
    if repeated := [file for file in files if files.count(file) > 1]:
        raise click.UsageError(f"each output must have its own path, but {repeated[0]} is given twice")


def _exists(path: Path) -> bool:
    """A dangling symbolic link exists too. Raise OSError for a path that no file can have."""
    try:
        path.lstat()
    except (FileNotFoundError, NotADirectoryError):
        return False
    return True


def write_new(path: Path, content: bytes, mode: int = 0o600) -> None:
    """Create a file with this content. The file must not exist yet."""
    if str(path) == "-":
        write_exact(content)
        return
    refuse_existing(path)
    try:
        write_new_file(path, content, mode)
    except FileExistsError:
        fail(f"{path} exists and is not overwritten", "choose another name or move it away")


def reject_stdout(context: click.Context, parameter: click.Parameter, value: T) -> T:  # noqa: ARG001
    """Option callback that rejects ``-`` for an output that consists of several files."""
    if str(value) == "-":
        raise click.BadParameter("this command writes several files, so it cannot write to standard output")
    return value


def _take_standard_output() -> None:
    context = click.get_current_context()
    if context.params.get("as_json"):
        raise click.UsageError(
            "--json writes its result to standard output, so the output must be a file, not - (stdout)"
        )
    if context.meta.setdefault(OUTPUT_IS_TAKEN, False):
        raise click.UsageError("only one file can go to standard output")
    context.meta[OUTPUT_IS_TAKEN] = True
