"""Defines which commands need a specific operating system. A pool needs Linux, but its clients do not."""

from __future__ import annotations

import platform
from typing import Final

import click

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.lazy import LazyGroup

_LINUX: Final = {"Linux": "Linux"}
_UNIX: Final = {"Linux": "Linux", "Darwin": "macOS"}
"""Display names, keyed by the result of platform.system()."""
SYSTEMS: Final = {
    "setup": _LINUX,
    "up": _LINUX,
    "down": _LINUX,
    "pools": _LINUX,
    "kill": _LINUX,
    "fault hold": _LINUX,
    "fault release": _LINUX,
    "fabric": _LINUX,
    "firmware release": _LINUX,
    "region": _LINUX,
    "run": _LINUX,
    "pytest-server": _LINUX,
    "machines": _LINUX,
    "demo": _LINUX,
    "chaos": _LINUX,
    "rehearse": _LINUX,
    "pkcs11": _LINUX,
    "vault run": _LINUX,
    "ceremony run": _LINUX,
    "ceremony": _UNIX,
    "firmware": _UNIX,
    "openapi": _UNIX,
}
"""The operating systems that each restricted command runs on. Commands that are not listed run everywhere."""


class PlatformGroup(LazyGroup):
    """The top-level group. It replaces each command that this operating system cannot run with a stub.

    The stub reports an error. The real command is never imported, because the import itself could fail.
    """

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, cmd_name) if _runs_here(cmd_name) else _unavailable(cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command, replacing an unsupported subcommand with a stub before it is imported."""
        name = " ".join(args[:2])
        if not _runs_here(name):
            return name, _unavailable(name), args[2:]
        return super().resolve_command(ctx, args)


def _runs_here(name: str) -> bool:
    return name not in SYSTEMS or platform.system() in SYSTEMS[name]


def _unavailable(name: str) -> click.Command:
    needs = f"needs {' or '.join(SYSTEMS[name].values())}"
    return click.Command(
        name,
        callback=lambda: fail(f"{name} {needs}; client commands work here (mhsm help pools)"),
        help=f"This command {needs}.",
        context_settings={"ignore_unknown_options": True, "allow_extra_args": True},
    )
