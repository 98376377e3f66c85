"""Compares single calls and failover with an earlier commit. Each side uses its own client and pool."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks import earlier
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.summaries import alternate

_WORKER = Path(__file__).resolve().with_name("client_worker.py")
_RATES = ("Pool signatures", "AsyncPool signatures", "Pool writes", "AsyncPool writes")
_FAULTS = {"pause, ms": "SIGSTOP", "kill, ms": "SIGKILL"}
_ROUNDS_PER_POOL = 16
"""A single round varies by about 15 %, three times the margin of the target."""
_RATIO_MIN = 0.95
_NOISE_MS = 10.0
"""The scheduling delay that a failover may add without counting as slower."""


class _Side:
    def __init__(self, stack: ExitStack, directory: Path, tree: Path) -> None:
        self._pool = stack.enter_context(closing(BenchmarkPool(directory, tree=tree, attended=False)))
        self._pool.wait_until_healthy()
        # -P keeps benchmarks/secrets.py from hiding the standard module.
        worker = subprocess.Popen(
            [sys.executable, "-P", _WORKER, directory],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONPATH": f"{tree}{os.pathsep}{tree / 'proto/gen'}"},
        )
        self._worker = stack.enter_context(worker)

    def measure(self, command: str) -> float:
        assert self._worker.stdout
        print(command, file=self._worker.stdin, flush=True)
        return float(self._worker.stdout.readline())

    def fail_over(self, fault: str) -> float:
        milliseconds = self.measure(f"{fault} {self._pool.connection.partitions[0].process_ids['partition']}")
        self._pool.wait_until_healthy()
        return milliseconds


def compare(samples: Mapping[str, Sequence[tuple[float, float]]]) -> dict[str, dict[str, Any]]:
    """Return the medians and the verdict of each figure, from pairs of this and the earlier commit."""
    figures = {}
    for name, rounds in samples.items():
        now, before = map(median, zip(*rounds, strict=True))
        ratio = median(own / baseline for own, baseline in rounds)
        is_met = ratio >= _RATIO_MIN
        if name in _FAULTS:
            is_met = now <= before + _NOISE_MS
        figures[name] = {"now": now, "earlier": before, "ratio": ratio, "within_target": is_met}
    return figures


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="benchmark clients", description=__doc__)
    parser.add_argument("--against", metavar="COMMIT", required=True)
    parser.add_argument(
        "--pools", type=int, choices=range(1, 101), metavar="N", default=6, help="pairs of pools"
    )
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args(argv)
    samples: dict[str, list[tuple[float, float]]] = {name: [] for name in (*_RATES, *_FAULTS)}
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        directory.chmod(0o755)  # the pools' processes may run as other users
        try:
            tree = earlier.unpack(arguments.against, directory / "tree")
        except RuntimeError as error:
            parser.error(str(error))
        # A pool's write rate depends on which etcd member leads, so one pair is not enough.
        for number in range(arguments.pools):
            print(f"benchmark: pair {number + 1} of {arguments.pools}", file=sys.stderr, flush=True)
            with ExitStack() as stack:
                now = _Side(stack, directory / f"now-{number}", _WORKER.parent.parent)
                before = _Side(stack, directory / f"earlier-{number}", tree)
                for name in _RATES:
                    # Warm both up only now, because the first side has been idle while the second started.
                    now.measure(name)
                    before.measure(name)
                    samples[name] += alternate(
                        partial(now.measure, name), partial(before.measure, name), _ROUNDS_PER_POOL
                    )
                for name, fault in _FAULTS.items():
                    samples[name].append((now.fail_over(fault), before.fail_over(fault)))
    figures = compare(samples)
    if arguments.json:
        print(json.dumps(figures))
    else:
        print(f"{'':22}{'now':>8}{'earlier':>9}{'ratio':>7}")
        for name, figure in figures.items():
            verdict = "met" if figure["within_target"] else "MISSED"
            print(f"{name:22}{figure['now']:8.0f}{figure['earlier']:9.0f}{figure['ratio']:7.2f}  {verdict}")
    return int(not all(figure["within_target"] for figure in figures.values()))
