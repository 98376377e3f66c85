"""The options for strict mode, in which a pool rejects what Azure would reject instead of recording it."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import click

from hsm_pool.cli.common.options import combine
from hsm_pool.common.azure.compat_rules import RULES

options = combine(
    click.option(
        "--strict/--no-strict",
        default=None,
        help="Reject the REST requests that Azure rejects, instead of only reporting them "
        "(mhsm help compatibility).",
    ),
    click.option(
        "--strict-except",
        type=click.Choice(list(RULES)),
        metavar="RULE",
        multiple=True,
        help="Like --strict, but requests that violate this rule are reported and not rejected; repeatable.",
    ),
)


def is_strict(strict: bool | None, exceptions: Collection[str]) -> bool:
    """Return whether the mode is strict. --strict-except implies it, unless --no-strict is also given."""
    return bool(exceptions) if strict is None else strict


def arguments(strict: bool | None, exceptions: Sequence[str]) -> list[str]:
    """Return the --strict and --strict-except arguments that pass these settings on to ``mhsm up``."""
    if not is_strict(strict, exceptions):
        return []
    return ["--strict", *(f"--strict-except={name}" for name in exceptions)]


def status_lines(strict_rules: Collection[str]) -> list[str]:
    if not strict_rules:
        return []
    exceptions = ", ".join(name for name in RULES if name not in strict_rules)
    return ["strict mode: REST responds as Azure does" + (f", except for {exceptions}" if exceptions else "")]
