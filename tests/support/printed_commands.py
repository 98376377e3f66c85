"""Reads printed commands as a user's shell does, and parses them with the real CLI."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Sequence
from typing import Any

import click

from fabric_controller.cli import cli as mhsm_fabric
from hsm_pool.cli.main import mhsm

PROGRAMS = {"mhsm": mhsm, "mhsm-fabric": mhsm_fabric}
_RECORDERS = "".join(f"""{name}() {{ printf '%s\\0' {name} "$@" $'\\1' >&3; }}\n""" for name in PROGRAMS)


def read_by_shell(lines: Sequence[str]) -> list[list[str]]:
    """Paste lines into bash, and return the arguments of each mhsm command in them, without running it."""
    script = "\n".join([f"exec 3>&1; set -eu; PATH=\n{_RECORDERS}", *lines])
    with tempfile.TemporaryDirectory() as empty:
        done = subprocess.run(["bash"], input=script.encode(), cwd=empty, capture_output=True, check=False)
        assert (done.returncode, done.stderr, os.listdir(empty)) == (0, b"", []), done.stderr  # noqa: PTH208
    return [call.split("\0")[:-1] for call in os.fsdecode(done.stdout).split("\1\0")[:-1]]


def find(arguments: Sequence[str]) -> tuple[click.Command, list[str]]:
    """Return the last command or group that the arguments name, and the remaining arguments."""
    command, rest = PROGRAMS[arguments[0]], list(arguments[1:])
    if command is mhsm and rest[:1] == ["fabric"]:
        command, rest = mhsm_fabric, rest[1:]
    while isinstance(command, click.Group) and rest:
        if (below := command.get_command(click.Context(command), rest[0])) is None:
            break
        command, rest = below, rest[1:]
    return command, rest


def options_of(command: click.Command) -> dict[str, click.Option]:
    options = [each for each in command.get_params(click.Context(command)) if isinstance(each, click.Option)]
    return {name: each for each in options for name in (*each.opts, *each.secondary_opts)}


def parse(arguments: Sequence[str], *, inherited: Sequence[str] = ()) -> dict[str, Any]:
    """Return a command's parameters as typed. Raise UsageError if no values would make it valid."""
    command, rest = find(arguments)
    if isinstance(command, click.Group) and rest != ["--help"]:
        raise click.UsageError("no such command")
    context = click.Context(command, **command.context_settings)
    values, extra, _ = command.make_parser(context).parse_args(list(rest))
    given = {name: value for name, value in values.items() if isinstance(value, str | list | tuple | bool)}
    missing = {each.name for each in command.params if each.required} - {*given, *inherited}
    if "--help" not in rest and (missing or (extra and not context.allow_extra_args)):
        raise click.UsageError(f"extra: {extra}, missing: {sorted(missing)}")
    return given
