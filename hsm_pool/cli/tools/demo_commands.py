"""mhsm demo and rehearse: end-to-end scenarios on temporary pools."""

from __future__ import annotations

import os
from pathlib import Path
from typing import NoReturn

import click

from hsm_pool.cli.pool.up import prerequisites
from hsm_pool.common.process import interpreter
from hsm_pool.limits import KEYS_MAX

_json = click.option(
    "--json", "as_json", is_flag=True, help="Print only the final result, as one JSON object."
)
_seed = click.option("--seed", type=int, metavar="N", help="Random seed, to reproduce a run.")
_keep = click.option(
    "--keep",
    type=click.Path(path_type=Path),
    help="Keep the run's files in this new directory instead of deleting them.",
)


@click.command()
@click.option(
    "--seconds",
    type=click.FloatRange(0, 3600),
    default=8.0,
    show_default=True,
    metavar="SECONDS",
    help="Time under load around the kill of a partition.",
)
@_seed
@_keep
@_json
def demo(seconds: float, seed: int | None, keep: Path | None, as_json: bool) -> None:
    """Run a demonstration on a temporary pool: activate it, patch it, kill it, lose it and recover it."""
    prerequisites.check_temporary_pool("openssl")
    _exec_module(
        "hsm_pool.tools.demo", {"--seconds": seconds, "--seed": seed, "--keep": keep}, as_json=as_json
    )


@click.command()
@click.option(
    "--keys",
    type=click.IntRange(1, KEYS_MAX),
    default=2000,
    show_default=True,
    metavar="N",
    help="Number of keys in the pool that is destroyed.",
)
@_seed
@_keep
@_json
def rehearse(keys: int, seed: int | None, keep: Path | None, as_json: bool) -> None:
    """Rehearse disaster recovery: destroy a temporary pool and recover it in a new one."""
    prerequisites.check_temporary_pool()
    _exec_module(
        "hsm_pool.tools.rehearsal", {"--keys": keys, "--seed": seed, "--keep": keep}, as_json=as_json
    )


def _exec_module(module: str, options: dict[str, object], *, as_json: bool) -> NoReturn:
    """Replace this process with ``python -m module``, which then handles signals, output and exit code."""
    given = [text for name, value in options.items() if value is not None for text in (name, str(value))]
    arguments = interpreter.module_command(module, *given, *(["--json"] if as_json else []))
    # With the variable, the scripts that the module runs do not import from the working directory either.
    os.execve(arguments[0], arguments, {**os.environ, "PYTHONSAFEPATH": "1"})  # noqa: S606
