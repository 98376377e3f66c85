"""The options that choose the compatibility rules for which a pool rejects what Azure rejects."""

from __future__ import annotations

from collections.abc import Sequence

import click

from hsm_pool.cli.common.options import combine
from hsm_pool.common.azure.compat_rules import RULES
from hsm_pool.common.azure.strictness import DEFAULT, Strictness

options = combine(
    click.option(
        "--strict/--no-strict",
        default=None,
        help="Enforce all of Azure's rules, or only report them. By default, throttling and the rules with "
        "thin evidence are reported, and the others are enforced (mhsm help compatibility).",
    ),
    click.option(
        "--strict-except",
        type=click.Choice([*RULES, DEFAULT]),
        metavar="RULE",
        multiple=True,
        help="Only report the requests that violate this rule; repeatable. "
        f"'{DEFAULT}' returns a pool to the default rules.",
    ),
)


def arguments(strict: bool | None, exceptions: Sequence[str]) -> list[str]:
    """Return the arguments that pass these options on to the ``mhsm up`` of a new pool."""
    choice = Strictness(strict, tuple(exceptions))
    return [] if choice == Strictness() else choice.arguments()
