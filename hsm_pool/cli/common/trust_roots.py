"""Finds the certificate against which an audit export or a transcript is verified.

The copy inside such an input proves nothing, because a forger would replace it too.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import click

from hsm_pool.cli.common.exit_codes import UNREACHABLE, fail
from hsm_pool.client.command_lines import join
from hsm_pool.client.connection import NoConnection, load_connection
from hsm_pool.data_directory import pool_files

integrity_only_option = click.option(
    "--integrity-only",
    is_flag=True,
    help="Trust the certificate inside the input. This detects damage, but not a forgery.",
)


def directory_of_pool(data_dir: Path, pool_id: str) -> Path | None:
    """Return the directory that --data-dir selects, or None if it belongs to another pool."""
    with suppress(OSError, ValueError, KeyError, NoConnection, pool_files.DirectoryRefused):
        if data_dir.is_file():
            data_dir = Path(load_connection(data_dir).data_directory)
        if pool_files.pool_settings(data_dir)["pool_id"] != pool_id:
            return None
    return data_dir


def fail_without_root(again: Sequence[str], option: str, file: str) -> NoReturn:
    """Exit because a command had no trusted copy of the pool's ``file``, which ``option`` supplies."""
    fail(
        "the origin is not verified: the only certificate is the input's own, which a forger could replace",
        f"with your own copy of the pool's {file}:\n{join([*again, option, Path(file).name])}\n"
        f"or, to detect only damage:\n{join([*again, '--integrity-only'])}",
        UNREACHABLE,
    )
