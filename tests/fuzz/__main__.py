"""The command behind ``scripts/fuzz``: runs targets one after the other and reports their findings."""

from __future__ import annotations

import contextlib
import json
import math
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from tests.fuzz import targets
from tests.fuzz.target import ROOT, Finding, Target

_FOUND, _FUZZER_FAILED = 1, 3
_INPUT_SECONDS_MAX = 60
_MEMORY_MEBIBYTES_MAX = 2048
_FATAL = ("crash", "timeout", "oom")
"""Prefixes of the inputs that libFuzzer saves when one ends its process."""
_EXECUTIONS = re.compile(r"^(?:#|stat::number_of_executed_units: )(\d+)", re.MULTILINE)


class FuzzerFailed(click.ClickException):
    """The fuzzer itself failed, so nothing is known about the parsers."""

    exit_code = _FUZZER_FAILED


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(targets.NAMES), metavar="[TARGET]...")
@click.option("--seconds", type=click.IntRange(1), default=300, show_default=True, help="Time per target.")
@click.option("--list", "listed", is_flag=True, help="List the targets and their parsers.")
@click.option(
    "--replay",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Run one saved input against TARGET.",
)
@click.option(
    "--output",
    type=click.Path(file_okay=False, path_type=Path),
    default=ROOT / ".fuzz",
    help="Directory for findings and logs; each run gets a new subdirectory.  [default: .fuzz]",
)
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
def main(
    names: tuple[str, ...], seconds: int, listed: bool, replay: Path | None, output: Path, as_json: bool
) -> None:
    """Fuzz the project's parsers; all targets unless some are named.

    Exit codes: 0 no findings, 1 findings, 2 usage error, 3 the fuzzer failed.
    """
    if listed:
        _list(names or targets.NAMES, as_json=as_json)
        return
    if replay and len(names) != 1:
        raise click.UsageError("--replay requires exactly one target")
    results = []
    for name in names or targets.NAMES:
        click.get_current_context().call_on_close(targets.load(name).close)
        if replay:
            result = {"target": name, "executions": 1, "findings": _findings(targets.load(name), [replay])}
        else:
            result = _fuzz(name, seconds, output)
        results.append(result)
        if not as_json:
            click.echo(f"{name}: {result['executions']} executions, {len(result['findings'])} findings")
            for finding in result["findings"]:
                click.echo("  {parser}: {kind} {location}\n  input: {input}\n{detail}".format(**finding))
    if as_json:
        click.echo(json.dumps({"targets": results}))
    sys.exit(_FOUND if any(result["findings"] for result in results) else 0)


def _list(names: tuple[str, ...], *, as_json: bool) -> None:
    listed = [
        {"target": name, "description": target.description, "parsers": [one.name for one in target.parsers]}
        for name, target in zip(names, map(targets.load, names), strict=True)
    ]
    if as_json:
        click.echo(json.dumps({"targets": listed}))
        return
    for entry in listed:
        click.echo(f"{entry['target']:18}{entry['description']}\n{'':18}({', '.join(entry['parsers'])})")


def _fuzz(name: str, seconds: int, output: Path) -> dict[str, Any]:
    """Run a target for the given time; a worker that an input ends is started again."""
    output.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=output)).resolve()
    deadline, executions, number = time.monotonic() + seconds, 0, 0
    while (remaining := math.ceil(deadline - time.monotonic())) > 0:
        number += 1
        log, fatal_before = directory / f"worker-{number}.log", _fatal_inputs(directory)
        succeeded = _run_worker(name, directory, remaining, log)
        executions += max(map(int, _EXECUTIONS.findall(log.read_text(errors="replace"))), default=0)
        if succeeded:
            break
        if _fatal_inputs(directory) == fatal_before:
            if fatal_before:  # the same input ends every worker
                break
            raise FuzzerFailed(f"the fuzzer of {name} failed; see {log}")
    findings = _findings(
        targets.load(name), [*_fatal_inputs(directory), *sorted(directory.glob("finding-*"))]
    )
    if not executions and not findings:
        raise FuzzerFailed(f"the fuzzer of {name} ran no input; see {directory}")
    return {"target": name, "executions": executions, "directory": str(directory), "findings": findings}


def _run_worker(name: str, directory: Path, seconds: int, log: Path) -> bool:
    options = [
        f"-max_total_time={seconds}",
        f"-timeout={_INPUT_SECONDS_MAX}",
        f"-rss_limit_mb={_MEMORY_MEBIBYTES_MAX}",
        "-print_final_stats=1",
    ]
    command = [sys.executable, "-m", "tests.fuzz.worker", name, str(directory), *options]
    # libFuzzer exits without Python's cleanup, so the worker's files and child processes are removed here.
    with log.open("xb") as stream, tempfile.TemporaryDirectory() as temporary:
        environment = {**os.environ, "TMPDIR": temporary}
        worker = subprocess.Popen(
            command, cwd=ROOT, env=environment, stdout=stream, stderr=stream, process_group=0
        )
        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                worker.wait(seconds + 5 * _INPUT_SECONDS_MAX)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(worker.pid, signal.SIGKILL)
    return worker.wait() == 0


def _fatal_inputs(directory: Path) -> list[Path]:
    return sorted(path for prefix in _FATAL for path in directory.glob(f"{prefix}-*"))


def _findings(target: Target, inputs: list[Path]) -> list[dict[str, str]]:
    """Return the distinct findings that saved inputs cause without instrumentation."""
    distinct: dict[tuple[str, str, str], dict[str, str]] = {}
    for path in inputs:
        parser, content = target.split(path.read_bytes())
        prefix = path.name.partition("-")[0]
        if prefix in _FATAL:  # it would end this process too
            finding: Finding | None = Finding(parser.name, prefix, "", "see the worker's log")
        else:
            finding = parser.check(content)
        if finding:
            key = (finding.parser, finding.kind, finding.location)
            distinct.setdefault(key, {**asdict(finding), "input": str(path)})
    return list(distinct.values())


if __name__ == "__main__":
    main(prog_name="scripts/fuzz")
