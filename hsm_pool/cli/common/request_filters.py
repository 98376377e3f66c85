"""The options that select the requests of an injected fault, and the request that a held fault waits for."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

import click

F = TypeVar("F", bound=Callable[..., object])

_OPTIONS: Final = (
    click.option(
        "--operation",
        "operations",
        metavar="NAME",
        multiple=True,
        help="Operation to affect, such as SecretGet or KeySign; repeatable. By default, all operations on "
        "keys, secrets and certificates.",
    ),
    click.option("--vault", metavar="NAME", default="", help="Affect only requests to this vault."),
    click.option(
        "--name", metavar="NAME", default="", help="Affect only requests for this key, secret or certificate."
    ),
    click.option(
        "--skip",
        type=click.IntRange(0),
        default=0,
        metavar="N",
        help="Number of matching requests that run normally first.",
    ),
)


def request_filters(command: F) -> F:
    for option in reversed(_OPTIONS):
        command = option(command)
    return command
