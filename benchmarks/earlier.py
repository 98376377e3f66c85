"""Compares pools from this checkout and from an earlier commit, alternating between them in one run."""

from __future__ import annotations

import compileall
import io
import shutil
import subprocess
import tarfile
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import footprint, start_costs
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.operations import ES256, OPERATIONS, create_keys, grpc_loads, rest_request
from benchmarks.sender import Sender
from benchmarks.summaries import Measurement, alternate, interleave, summary
from benchmarks.throughput import ClientProcesses, Task

_RATE_GROUPS = ("grpc", "unary", "rest")
GROUPS: tuple[str, ...] = (*_RATE_GROUPS, "start", "idle")

_PACKAGES = ("hsm_pool", "fabric_controller", "security_domain", "proto/gen")
_IDLE_SECONDS_PER_REPEAT = 8.0
_ROOT = Path(__file__).resolve().parent.parent
_CLIENTS = 2
_REST_CONNECTIONS = (1, 16)
_TURN_SECONDS = 0.1


def measure(
    commit: str,
    groups: Collection[str],
    directory: Path,
    warm_up_seconds: float,
    seconds: float,
    repeats: int,
    say: Callable[[str], None],
) -> dict[str, list[dict[str, Any]]]:
    """Measure the given :data:`GROUPS` on both versions, with this checkout's clients.

    Raises:
        RuntimeError: The commit is not in this repository, or its pool does not start.
    """
    tree = unpack(commit, directory / "tree")
    results: dict[str, list[dict[str, Any]]] = {}
    if "start" in groups:
        say(f"starting new pools, {repeats} rounds")
        results["start"] = _compare_starts(directory, tree, repeats)
    if "idle" in groups:
        idle_seconds = repeats * _IDLE_SECONDS_PER_REPEAT
        say(f"idle for {footprint.POOL_SETTLE_SECONDS:.0f} s, then measured for {idle_seconds:.0f} s")
        results["idle"] = _compare_idle(directory, tree, idle_seconds)
    if any(group in groups for group in _RATE_GROUPS):
        results |= _compare_rates(directory, tree, groups, warm_up_seconds, seconds, repeats, say)
    return results


def _compare_rates(
    directory: Path,
    tree: Path,
    groups: Collection[str],
    warm_up_seconds: float,
    seconds: float,
    repeats: int,
    say: Callable[[str], None],
) -> dict[str, list[dict[str, Any]]]:
    turns = round(seconds / _TURN_SECONDS)
    rounds: dict[tuple[str, str], list[list[tuple[float, float]]]] = {}
    versions = [("now", _ROOT), ("earlier", tree)]
    for number in range(repeats):
        say(f"rates, round {number + 1} of {repeats}")
        # Two pools of the same code can differ in speed, so each round starts new ones, in the other order.
        versions.reverse()
        with ExitStack() as stack:
            loads = {
                version: _loads(stack, directory / "rates" / version, source, warm_up_seconds)
                for version, source in versions
            }
            for group, name in loads["now"]:
                if group not in groups:
                    continue
                with loads["now"][group, name] as now, loads["earlier"][group, name] as earlier:
                    rounds.setdefault((group, name), []).append(interleave(now, earlier, turns))
        shutil.rmtree(directory / "rates")
    results: dict[str, list[dict[str, Any]]] = {}
    for (group, name), measured in rounds.items():
        results.setdefault(group, []).append({"operation": name, **_compare(measured)})
    return results


def _compare_starts(directory: Path, tree: Path, repeats: int) -> list[dict[str, Any]]:
    costs = []
    for run in (start_costs.of_command, start_costs.of_pytest_session):
        rounds = alternate(partial(run, directory, _ROOT), partial(run, directory, tree), repeats)
        names = rounds[0][0]
        costs += [_cost(name, [(now[name], earlier[name]) for now, earlier in rounds]) for name in names]
    return costs


def _compare_idle(directory: Path, tree: Path, seconds: float) -> list[dict[str, Any]]:
    """Measure two new pools in the same period. Memory is omitted unless the caller is root."""
    with (
        closing(BenchmarkPool(directory / "idle-now", attended=False)) as now,
        closing(BenchmarkPool(directory / "idle-earlier", tree=tree, attended=False)) as earlier,
    ):
        processes = {"now": now.processes(), "earlier": earlier.processes()}
        idle = footprint.measure(processes, footprint.POOL_SETTLE_SECONDS, seconds)
    return [
        _cost(name, [(idle["now"][field], idle["earlier"][field])])
        for field, name in (("cpu_percent", "idle CPU, % of one core"), ("pss_mib", "memory, MiB"))
        if idle["now"][field] is not None
    ]


def _cost(name: str, rounds: list[tuple[float, float]]) -> dict[str, Any]:
    return {
        "cost": name,
        "now": summary([now for now, _ in rounds], 2),
        "earlier": summary([earlier for _, earlier in rounds], 2),
        "ratio": summary([now / earlier for now, earlier in rounds], 3),
    }


def _loads(
    stack: ExitStack, directory: Path, tree: Path, warm_up: float
) -> dict[tuple[str, str], AbstractContextManager[Measurement]]:
    """Start a pool, and return its loads by group and name. Each measurement lasts one turn."""
    pool = BenchmarkPool(directory, tree=tree)
    stack.callback(pool.close)
    pool.activate(pool.domain)
    with pool.client() as client:
        create_keys(client)
    clients = stack.enter_context(ClientProcesses(pool, _CLIENTS))
    sender = stack.enter_context(Sender())
    found: dict[tuple[str, str], AbstractContextManager[Measurement]] = {
        ("unary", name): clients.warmed_up(Task(name, "unary", warm_up, _TURN_SECONDS)) for name in OPERATIONS
    }
    stub = Task(ES256.name, "stub", warm_up, _TURN_SECONDS)
    found["unary", f"{ES256.name}, stock stub"] = clients.warmed_up(stub)
    for count in _REST_CONNECTIONS:
        found["rest", f"ES256 sign, REST, {count} connections"] = sender.warmed_up(
            rest_request(ES256, pool), count, pool.partition_cpu_seconds, warm_up, _TURN_SECONDS
        )
    for name, request, count in grpc_loads(pool):
        found["grpc", name] = sender.warmed_up(
            request, count, pool.partition_cpu_seconds, warm_up, _TURN_SECONDS
        )
    return found


def _compare(rounds: list[list[tuple[float, float]]]) -> dict[str, Any]:
    """Compare rates and CPU time. Each ratio is of one round."""
    return {
        "operations_per_second": summary([now[0] for now, _ in rounds]),
        "earlier_operations_per_second": summary([earlier[0] for _, earlier in rounds]),
        "rate_ratio": summary([now[0] / earlier[0] for now, earlier in rounds], 3),
        "cpu_ratio": summary([now[1] / earlier[1] for now, earlier in rounds], 3),
    }


def resolve(commit: str) -> str:
    """Return the full hash of a commit.

    Raises:
        RuntimeError: The commit is not in this repository.
    """
    git = ["git", "-C", str(_ROOT), "rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}"]
    done = subprocess.run(git, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"{commit} is not a commit of this repository")
    return done.stdout.strip()


def unpack(commit: str, tree: Path) -> Path:
    """Extract a commit into a new directory, and return that directory.

    Raises:
        RuntimeError: The commit is not in this repository.
    """
    git = ["git", "-C", str(_ROOT), "archive", "--format=tar", "--end-of-options", commit]
    archive = subprocess.run(git, capture_output=True, check=False)
    if archive.returncode:
        raise RuntimeError(f"{commit}: {archive.stderr.decode(errors='replace').strip()}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # not in Debian 12's Python
        tar.extractall(tree)  # noqa: S202
    if (_ROOT / ".etcd").is_dir():
        (tree / ".etcd").symlink_to(_ROOT / ".etcd")
    for package in _PACKAGES:  # otherwise one version might compile its modules in every process
        for root in (_ROOT, tree):
            compileall.compile_dir(root / package, quiet=2)
    return tree
