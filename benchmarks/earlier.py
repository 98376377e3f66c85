"""Compares unary calls to pools from this checkout and from an earlier commit, alternating in one run."""

from __future__ import annotations

import io
import subprocess
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.operations import OPERATIONS, create_keys
from benchmarks.summaries import summary
from benchmarks.throughput import ClientProcesses, Task

_ROOT = Path(__file__).resolve().parent.parent
_CLIENTS = 2
_Turn = tuple[tuple[float, float], tuple[float, float]]
"""(operations a second, partition CPU an operation) of this tree's pool, and of the other."""


def measure(
    commit: str,
    directory: Path,
    warm_up_seconds: float,
    seconds: float,
    repeats: int,
    say: Callable[[str], None],
) -> list[dict[str, Any]]:
    """Measure both pools with this tree's clients; each ratio compares values from the same round.

    Raises:
        RuntimeError: The commit is not in this repository, or its pool does not start.
    """
    directory.mkdir()
    tree = directory / "tree"
    _unpack(commit, tree)
    say(f"starting a pool of this tree and one of {commit}")
    pools = [BenchmarkPool(directory / "now")]
    try:
        pools.append(BenchmarkPool(directory / "earlier", tree=tree))
        for pool in pools:
            pool.activate()
            with pool.client() as client:
                create_keys(client)
        with ClientProcesses(pools[0], _CLIENTS) as now, ClientProcesses(pools[1], _CLIENTS) as earlier:
            results = []
            for name in OPERATIONS:
                say(f"{name}, {repeats} turns")
                task = Task(name, "unary", warm_up_seconds, seconds)
                turns = [_turn(now, earlier, task, number) for number in range(repeats)]
                results.append(_compared(name, turns))
            return results
    finally:
        for pool in pools:
            pool.close()


def _turn(now: ClientProcesses, earlier: ClientProcesses, task: Task, number: int) -> _Turn:
    """Measure both pools, alternating which one goes first."""
    if number % 2:
        later = earlier.measure(task)
        return now.measure(task), later
    return now.measure(task), earlier.measure(task)


def _compared(name: str, turns: list[_Turn]) -> dict[str, Any]:
    return {
        "operation": name,
        "operations_per_second": summary([now[0] for now, _ in turns]),
        "earlier_operations_per_second": summary([earlier[0] for _, earlier in turns]),
        "rate_ratio": summary([now[0] / earlier[0] for now, earlier in turns], 3),
        "cpu_ratio": summary([now[1] / earlier[1] for now, earlier in turns], 3),
    }


def _unpack(commit: str, tree: Path) -> None:
    git = ["git", "-C", str(_ROOT), "archive", "--format=tar", "--end-of-options", commit]
    archive = subprocess.run(git, capture_output=True, check=False)
    if archive.returncode:
        raise RuntimeError(f"{commit}: {archive.stderr.decode(errors='replace').strip()}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # not in Debian 12's Python
        tar.extractall(tree)  # noqa: S202
    if (_ROOT / ".etcd").is_dir():
        (tree / ".etcd").symlink_to(_ROOT / ".etcd")
