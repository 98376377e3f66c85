"""Formats the findings of a diagnosis for ``mhsm status`` and ``mhsm up``."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import NamedTuple

from hsm_pool.cli.common.suggestions import quote, with_pool_options
from hsm_pool.client.connection import Connection
from hsm_pool.status.findings import Step, effects_of, steps_of
from hsm_pool.status.inspection import Report


class _Line(NamedTuple):
    text: str
    is_command: bool = False


def messages(report: Report) -> Iterator[str]:
    yield from (finding.message for finding in report.findings)
    yield from (f"effect: {effect}" for effect in effects_of(report.findings))


def labeled_lines(connection: Connection, report: Report) -> list[str]:
    return [f"{'next' if line.is_command else 'hint'}: {line.text}" for line in _lines(connection, report)]


def commands(connection: Connection, report: Report) -> list[str]:
    return [line.text for line in _lines(connection, report) if line.is_command]


def next_steps(connection: Connection, report: Report) -> str:
    """Return the steps in the form that a Failure takes."""
    return "\n".join(line.text for line in _lines(connection, report))


def _lines(connection: Connection, report: Report) -> Iterator[_Line]:
    for step in steps_of(report.findings):
        if step.text:
            yield _Line(step.text)
        if step.command:
            yield from _command_lines(connection, step)


def _command_lines(connection: Connection, step: Step) -> Iterator[_Line]:
    """Only a command for this data directory gets this command's options."""
    command = shlex.join(step.command)
    if "--recover-from" in step.command:  # it creates another directory
        yield _Line(command, is_command=True)
        return
    if step.machine is not None and not connection.partitions[step.machine].is_here:
        host = connection.partitions[step.machine].endpoint.rpartition(":")[0]
        yield _Line(f"on machine {step.machine} ({host}):")
        command += f" --data-dir DIRECTORY_OF_MACHINE_{quote(step.machine)}"
    elif connection.is_machine_directory and _needs_a_role(step):
        command += " --data-dir OPERATOR_DIRECTORY"
    else:
        command = with_pool_options(command)
    yield _Line(command, is_command=True)


def _needs_a_role(step: Step) -> bool:
    return step.machine is None and step.command[0] == "mhsm" and step.command[1] not in {"status", "help"}
