"""Formats the findings of a diagnosis for ``mhsm status`` and ``mhsm up``."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from hsm_pool.cli.common.suggestions import with_pool_options
from hsm_pool.client.command_lines import Placeholder, for_pool, join
from hsm_pool.client.connection import Connection, load_connection
from hsm_pool.status.findings import Code, Step, effects_of, steps_of
from hsm_pool.status.inspection import Report, inspect_as_observer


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


def status_steps(directory: Path, only: Code | None = None) -> str:
    """Diagnose a running pool, and return the steps for all of its findings, or for one kind."""
    connection = load_connection(directory)
    report = inspect_as_observer(connection)
    findings = [finding for finding in report.findings if only in {None, finding.code}]
    steps = next_steps(connection, replace(report, findings=findings))
    return f"a ceremony is in progress\n{steps}" if report.observed.ceremonies and steps else steps


def _lines(connection: Connection, report: Report) -> Iterator[_Line]:
    for step in steps_of(report.findings):
        if step.text:
            yield _Line(step.text)
        if step.command:
            yield from _command_lines(connection, step)


def _command_lines(connection: Connection, step: Step) -> Iterator[_Line]:
    line = join(step.command)
    if step.machine is not None and not connection.partitions[step.machine].is_here:
        host = connection.partitions[step.machine].endpoint.rpartition(":")[0]
        yield _Line(f"on machine {step.machine} ({host}):")
        line = for_pool(line, Placeholder(f"DIRECTORY_OF_MACHINE_{step.machine}"))
    elif connection.is_machine_directory and _needs_a_role(step):
        line = for_pool(line, Placeholder("OPERATOR_DIRECTORY"))
    yield _Line(with_pool_options(line), is_command=True)


def _needs_a_role(step: Step) -> bool:
    return step.machine is None and step.command[0] == "mhsm" and step.command[1] != "status"
