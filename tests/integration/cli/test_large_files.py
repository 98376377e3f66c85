"""No command reads a user's file without a limit, or crashes on a deeply nested one (G8).

The commands and their file parameters are found by walking the command tree, so new ones are included.
"""

from __future__ import annotations

import os
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from hsm_pool.cli.main import mhsm
from hsm_pool.client.connection import NoConnection, load_connection
from hsm_pool.errors import FirmwareRefused
from hsm_pool.tools.firmware_repository import load_key
from tests.support.in_process.pool import InProcessPool

_LARGE_BYTES = 320 * 1024 * 1024
"""More than the largest limit, which is that of an etcd package."""
_START_PROCESSES = {"up", "demo", "rehearse", "pkcs11", "console"}
"""Commands that would start a pool or a server if they got past their files."""
_VALUES = {
    "required": "2",
    "partition": "0",
    "version": "2",
    "algorithm": "ES256",
    "plan_name": "recovery",
    "claims": "a=b",
}


def _commands(
    command: click.Command, words: tuple[str, ...]
) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    if not isinstance(command, click.Group):
        yield words, command
        return
    context = click.Context(command)
    for name in command.list_commands(context):
        if words or name not in _START_PROCESSES:
            yield from _commands(command.get_command(context, name), (*words, name))


def _is_input_file(parameter: click.Parameter) -> bool:
    kind = parameter.type
    return isinstance(kind, click.Path) and not kind.dir_okay and "output" not in parameter.opts[0]


def _arguments(command: click.Command, tested: click.Parameter, file: Path, pool: Path) -> Iterator[str]:
    """Yield the arguments that give the file to one parameter, and some value to each required one."""
    for parameter in command.params:
        if parameter is tested or (parameter.required and _is_input_file(parameter)):
            value = str(file)
        elif parameter.name == "data_dir":
            value = str(pool)
        elif parameter.required:
            value = _VALUES.get(parameter.name or "", "name")
            value = parameter.type.choices[0] if isinstance(parameter.type, click.Choice) else value
        else:
            continue
        yield from [parameter.opts[0], value] if isinstance(parameter, click.Option) else [value]


def _invocations(file: Path, pool: Path) -> Iterator[list[str]]:
    common: set[str | None] = set()
    for words, command in _commands(mhsm, ()):
        for parameter in filter(_is_input_file, command.params):
            if parameter.name not in common:
                yield [*words, *_arguments(command, parameter, file, pool)]
            common |= {parameter.name} & {"token_file"}


def _run(function: Callable[[], Any]) -> tuple[Any, int]:
    """Return the result of a function and the peak of the memory that it allocated."""
    tracemalloc.start()
    try:
        return function(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("load", "error"), [(load_connection, NoConnection), (load_key, FirmwareRefused)])
def test_a_large_connection_file_or_firmware_key_is_not_read(
    load: Callable[[Path], object], error: type[Exception], tmp_path: Path
) -> None:
    file = tmp_path / "input"
    file.touch()
    os.truncate(file, _LARGE_BYTES)  # sparse

    def rejected() -> None:
        with pytest.raises(error):
            load(file)

    assert _run(rejected)[1] < _LARGE_BYTES


@pytest.mark.full
@pytest.mark.parametrize("kind", ["large", "nested"])
def test_every_file_parameter_is_bounded(
    kind: str, api_pool: InProcessPool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    file = tmp_path / "input.json"
    file.write_text("[" * 5000)
    if kind == "large":
        os.truncate(file, _LARGE_BYTES)  # sparse
    invocations = list(_invocations(file, api_pool.directory))
    assert len(invocations) > 50
    failures = {}
    for arguments in invocations:
        result, peak_bytes = _run(partial(CliRunner().invoke, mhsm, arguments))
        if peak_bytes >= _LARGE_BYTES or not isinstance(result.exception, SystemExit | None):
            failures[" ".join(arguments)] = f"{result.exception!r}, {peak_bytes} bytes"
    assert failures == {}
