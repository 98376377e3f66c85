"""Derives, from a command's parameters, the ways to spoil a valid command line, and runs commands."""

from __future__ import annotations

import errno
import io
import json
import os
import sys
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import click

from fabric_controller import cli as fabric
from hsm_pool.cli import main
from hsm_pool.cli.common import runner

GROUPS = {"mhsm": main.mhsm, "mhsm-fabric": fabric.cli}
_UNUSABLE_OUTPUTS = ("occupied", "garbage/below", "missing/below", "dangling", "long" * 100)
_INVALID_TEXT = "? \u202e" * 400
_KEPT = {"as_json", "data_dir", "timeout", "own_officers"}
"""With --own-officers, a variant would complete its payment ceremony, which the test cannot undo."""


def create_unusable_files():
    """Create the files that the variants name, in the working directory."""
    Path("garbage").write_text("?")
    Path("garbage").chmod(0o755)  # os.access then takes it for a writable directory
    Path("occupied").mkdir()
    Path("occupied/file").touch()
    Path("dangling").symlink_to("nowhere/below")


def find_command(words):
    """Return the command, and the number of words that name it."""
    command = GROUPS[words[0]]
    length = 1
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words[length])
        length += 1
    return command, length


def variants(words, taken_port):
    """Yield copies of a command line with one suspect option or argument. Some of them are still valid."""
    command, length = find_command(words)
    for parameter in command.params:
        if parameter.name in _KEPT:
            continue
        if isinstance(parameter, click.Argument):
            yield [*words[:length], _INVALID_TEXT, *words[length + 1 :]]
        elif parameter.is_flag:
            flags = (*parameter.opts, *parameter.secondary_opts)
            yield from ([*words, flag] for flag in flags if flag not in words)
        else:
            for value in (*_values(parameter, taken_port), *_shared_values(parameter, command, words)):
                yield [*words, parameter.opts[0], *[str(value)] * parameter.nargs]


def _resource(option):
    """Return what two options must not share, or ""."""
    if option.metavar == "PORT":
        return "port"
    if option.name == "output" or (isinstance(option.type, click.Path) and not option.type.exists):
        return "output"
    return ""


def _values(option, taken_port):
    kind = option.type
    if _resource(option) == "port":
        return [taken_port]
    if _resource(option) == "output":
        return _UNUSABLE_OUTPUTS
    if isinstance(kind, click.Path):
        return ["garbage" if kind.file_okay else "occupied"]
    if isinstance(kind, click.Choice):
        return [kind.choices[-1]]
    if isinstance(kind, click.types.IntParamType):
        return [getattr(kind, "min", None) or -1]
    if option.name == "client":
        return ["stranger"]
    return [_INVALID_TEXT]


def _shared_values(option, command, words):
    for other in command.params:
        is_alike = _resource(option) and _resource(other) == _resource(option)
        if is_alike and other is not option and other.opts[0] in words:
            value = words[words.index(other.opts[0]) + 1]
            yield value if _resource(option) == "port" else f"occupied/../{value}"


class Ended(NamedTuple):
    exit_code: int
    stderr: str

    @property
    def is_definite(self):
        return json.loads(self.stderr.splitlines()[-1])["error"]["definite"]


class DeniedOutput(io.BytesIO):
    """Fails a command after its work, with an error that is definite unless the command knows better."""

    def write(self, content):
        if content:
            raise OSError(errno.EACCES, os.strerror(errno.EACCES))
        return 0


def run(words, stdout=None):
    """Run a command with --json in this process, through its entry point."""
    streams = {
        "stdin": io.TextIOWrapper(io.BytesIO()),
        "stdout": io.TextIOWrapper(stdout or io.BytesIO()),
        "stderr": io.StringIO(),
    }
    exit_code = 0
    with (
        mock.patch.multiple(sys, argv=[*words, "--json"], **streams),
        mock.patch.dict(os.environ),
        mock.patch.multiple(runner, gc=mock.Mock(), atexit=mock.Mock()),  # they tune the whole process
    ):
        try:
            (main if words[0] == "mhsm" else fabric).main()
        except SystemExit as ended:
            exit_code = ended.code
    return Ended(exit_code, streams["stderr"].getvalue())
