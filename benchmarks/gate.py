"""The duration of the gate in fresh clones of HEAD, relative to that of an earlier commit."""

from __future__ import annotations

import argparse
import ast
import inspect
import json
import shutil
import subprocess
import sys
import textwrap
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any

from benchmarks import earlier
from benchmarks.summaries import alternate

_ROOT = Path(__file__).resolve().parent.parent
_RATIO_MAX = 1.1
_ROUNDS_MAX = 10
_SAMPLE_SECONDS = 1.0
_SAMPLE_SOURCE = inspect.getsource(textwrap)
_INTERRUPTED = 130


class GateFailedError(Exception):
    """A run failed. It may have ended early or waited for a timeout, so its duration is not comparable."""


@dataclass(frozen=True)
class Run:
    """One run of the gate. ``speed`` is the mean of :func:`_machine_speed` during the run."""

    commit: str
    seconds: float
    speed: float


def compare(rounds: Sequence[tuple[Run, Run]]) -> dict[str, Any]:
    """Return the ratios of the total durations, and the verdict.

    The measured ratio is right if the gate only waits, and the adjusted ratio if it only computes. It does
    both, so the result is conclusive only if the two ratios are on the same side of the target.
    """
    now, before = zip(*rounds, strict=True)
    measured = sum(run.seconds for run in now) / sum(run.seconds for run in before)
    adjusted = sum(run.seconds * run.speed for run in now) / sum(run.seconds * run.speed for run in before)
    if max(measured, adjusted) <= _RATIO_MAX:
        verdict = "met"
    elif min(measured, adjusted) > _RATIO_MAX:
        verdict = "missed"
    else:
        verdict = "inconclusive"
    return {
        "verdict": verdict,
        "target": _RATIO_MAX,
        "measured_ratio": round(measured, 3),
        "adjusted_ratio": round(adjusted, 3),
        "rounds": [{"now": asdict(new), "earlier": asdict(old)} for new, old in rounds],
    }


def _machine_speed() -> float:
    """Return how often a fixed computation fits into one second of CPU time."""
    began = time.thread_time()
    ast.unparse(ast.parse(_SAMPLE_SOURCE))
    return 1 / (time.thread_time() - began)


def _run_gate(commit: str, directory: Path) -> Run:
    number = len(list(directory.glob("*.log"))) + 1
    clone = directory / f"run-{number}"
    log = clone.with_suffix(".log")
    print(f"run {number}: {commit[:8]}, output in {log}", file=sys.stderr)
    for command in (
        ["git", "clone", "--quiet", "--no-checkout", str(_ROOT), str(clone)],
        ["git", "-C", str(clone), "checkout", "--quiet", "--detach", commit],
    ):
        subprocess.run(command, check=True)
    speeds = []
    began = time.monotonic()
    with log.open("xb") as output:
        gate = subprocess.Popen([clone / ".ci/run"], cwd=clone, stdout=output, stderr=output)
    try:
        while gate.returncode is None:
            speeds.append(_machine_speed())
            with suppress(subprocess.TimeoutExpired):
                gate.wait(_SAMPLE_SECONDS)
    finally:
        gate.wait()  # Ctrl-C also reaches the gate, which then stops its pools
    if gate.returncode:
        raise GateFailedError(f"the gate of {commit[:8]} exited with {gate.returncode}; see {log}")
    run = Run(commit, time.monotonic() - began, fmean(speeds))
    print(f"run {number}: {run.seconds:.0f} s, at {run.speed:.1f} computations/s", file=sys.stderr)
    shutil.rmtree(clone, ignore_errors=True)
    return run


def _measure(against: str, directory: Path, rounds: int) -> list[tuple[Run, Run]]:
    commits = [earlier.resolve(name) for name in ("HEAD", against)]
    for commit in commits:
        git = ["git", "-C", str(_ROOT), "ls-tree", commit, ".ci/run"]
        if not subprocess.check_output(git).startswith(b"100755"):
            raise RuntimeError(f"{commit[:8]} has no executable .ci/run")
    if directory.exists() or directory.is_relative_to(_ROOT):
        raise RuntimeError(f"{directory} must be a new directory outside the checkout")
    directory.mkdir(parents=True)
    (directory / "shared").symlink_to(_ROOT.parent / "shared")  # where .ci/run looks for the vectors
    now, before = (partial(_run_gate, commit, directory) for commit in commits)
    return alternate(now, before, rounds)


def main(argv: Sequence[str] | None = None) -> int:
    """Print the comparison, and return 0 only if the target is met."""
    parser = argparse.ArgumentParser(prog="scripts/benchmark gate", description=__doc__)
    parser.add_argument("directory", type=Path, help="a new directory outside the checkout")
    parser.add_argument("--against", metavar="COMMIT", required=True, help="the earlier commit")
    parser.add_argument(
        "--rounds",
        metavar="N",
        type=int,
        choices=range(1, _ROUNDS_MAX + 1),
        default=2,
        help=f"runs of each commit, at most {_ROUNDS_MAX} (default: 2)",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args(argv)
    try:
        result = compare(_measure(arguments.against, arguments.directory.resolve(), arguments.rounds))
        line = "{verdict}: measured {measured_ratio}, adjusted {adjusted_ratio}, target {target}"
    except GateFailedError as error:
        result = {"verdict": "gate-failed", "error": str(error)}
        line = "{verdict}: {error}"
    except (OSError, RuntimeError, subprocess.CalledProcessError) as error:
        parser.error(str(error))
    except KeyboardInterrupt:
        print(f"interrupted; the logs are in {arguments.directory}", file=sys.stderr)
        return _INTERRUPTED
    print(json.dumps(result) if arguments.json else line.format(**result))
    return int(result["verdict"] != "met")


if __name__ == "__main__":
    sys.exit(main())
