"""The command line of ``scripts/benchmark``. docs/development/benchmarks.md describes the methods."""

from __future__ import annotations

import argparse
import json
import os
import platform
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import cryptography
import grpc

from benchmarks import (
    after_idle,
    clients,
    earlier,
    failover,
    faults,
    growth,
    headline,
    overload,
    pkcs11,
    secrets,
    vault,
    writers,
)
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.operations import create_keys
from benchmarks.report import print_tables
from benchmarks.vault_cluster import VaultCluster

FORMAT = 2


@dataclass(frozen=True, slots=True)
class Plan:
    """How much is measured."""

    headline: headline.Plan = headline.DEFAULT
    seconds: float = 2.0
    """The duration of one measurement of a rate."""
    repeats: int = 3
    warm_up_seconds: float = 0.3
    failovers: int = 5
    pauses: int = 3
    idle_periods: int = 2
    overload_seconds: float = 60.0
    sizes: tuple[growth.Size, ...] = growth.SIZES


_QUICK = Plan(
    headline=headline.QUICK,
    seconds=0.6,
    repeats=2,
    warm_up_seconds=0.2,
    failovers=2,
    pauses=1,
    idle_periods=1,
    overload_seconds=10.0,
    sizes=growth.SIZES_QUICK,
)
_FULL = Plan(failovers=50, pauses=10, idle_periods=6, sizes=growth.SIZES_FULL)


def _say(text: str) -> None:
    print(f"benchmark: {text}", file=sys.stderr, flush=True)


@contextmanager
def _attended_pool(directory: Path) -> Iterator[BenchmarkPool]:
    with closing(BenchmarkPool(directory / "pool")) as pool:
        pool.activate(pool.domain)
        yield pool


def _headline(plan: Plan, directory: Path) -> dict[str, Any]:
    return {"headline": headline.measure(plan.headline, directory, _say)}


def _secrets(plan: Plan, directory: Path) -> dict[str, Any]:
    with _attended_pool(directory) as pool:
        return {"secrets": secrets.measure(pool, directory / "vault", plan.seconds, plan.repeats, _say)}


def _pkcs11(plan: Plan, directory: Path) -> dict[str, Any]:
    with _attended_pool(directory) as pool:
        return {"pkcs11": pkcs11.measure(pool, directory / "softhsm", plan.seconds, plan.repeats, _say)}


def _failover(plan: Plan, directory: Path) -> dict[str, Any]:
    with _attended_pool(directory) as pool:
        with pool.client() as client:
            create_keys(client)
        _say(f"a whole machine is killed under load, {plan.failovers} times")
        result = {
            "failover": failover.lose_machines(pool, plan.failovers, _say),
            "pauses": faults.pauses(pool, plan.pauses, _say),
            "after_idle": after_idle.measure(pool, plan.idle_periods, _say),
        }
    if program := vault.installed():
        with VaultCluster(program, directory / "vault") as cluster:
            result["failover_of_vault"] = cluster.lose_leaders(plan.failovers, _say)
    return result


def _regions(plan: Plan, directory: Path) -> dict[str, Any]:
    # The pool is unattended, so that a killed region restarts by itself.
    with closing(BenchmarkPool(directory / "pool", attended=False)) as pool:
        return {"regions": failover.lose_primary(pool, plan.failovers, _say)}


def _overload(plan: Plan, directory: Path) -> dict[str, Any]:
    with _attended_pool(directory) as pool:
        return {"overload": overload.overload(pool, plan.overload_seconds, _say)}


def _growth(plan: Plan, directory: Path, earlier_tree: Path | None = None) -> dict[str, Any]:
    return {"growth": growth.measure(directory, earlier_tree, plan.sizes, _say)}


PARTS: dict[str, Callable[[Plan, Path], dict[str, Any]]] = {
    "headline": _headline,
    "secrets": _secrets,
    "pkcs11": _pkcs11,
    "failover": _failover,
    "regions": _regions,
    "overload": _overload,
    "growth": _growth,
}
PARTS_WITH_OWN_OPTIONS: dict[str, Callable[[list[str]], int]] = {
    "writers": writers.main,
    "clients": clients.main,
}


def _measure(part: str | None, commit: str | None, plan: Plan, directory: Path) -> dict[str, Any]:
    if not commit:
        return PARTS[part or "headline"](plan, directory)
    if part == "growth":
        return {"against": commit, **_growth(plan, directory, earlier.unpack(commit, directory / "tree"))}
    groups = earlier.GROUPS
    if part:
        groups = (part,)
    compared = earlier.measure(
        commit, groups, directory, plan.warm_up_seconds, plan.seconds, 3 * plan.repeats, _say
    )
    return {"against": commit, "compared": compared}


def _problems(result: dict[str, Any]) -> Iterator[str]:
    if "overload" in result and result["overload"]["writes"]["lost"]:
        yield "the pool lost acknowledged writes"
    for entry in result.get("regions", ()):
        if not entry["within_target"]:
            yield f"failover took more than {failover.REGION_TARGET_MS} ms when {entry['fault']}"


def _machine() -> dict[str, Any]:
    models = [
        line.partition(":")[2].strip()
        for line in Path("/proc/cpuinfo").read_text().splitlines()
        if line.startswith("model name")
    ]
    return {
        "time": datetime.now(UTC).isoformat(timespec="seconds"),
        "processors": os.cpu_count(),
        "processor_model": next(iter(models), platform.machine()),
        "load_average_before": round(os.getloadavg()[0], 2),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "cryptography": cryptography.__version__,
        "grpcio": grpc.__version__,
    }


def _arguments(argv: list[str]) -> argparse.Namespace:
    groups = ", ".join(earlier.GROUPS)
    parser = argparse.ArgumentParser(
        prog="benchmark",
        description="Measure a real pool on this machine.",
        epilog=f"Further parts have their own options: {', '.join(PARTS_WITH_OWN_OPTIONS)}. "
        "See benchmark PART --help.",
    )
    parser.add_argument("part", nargs="?", choices=[*PARTS, *earlier.GROUPS], help="default: headline")
    parser.add_argument(
        "--against",
        metavar="COMMIT",
        help=f"compare with an earlier commit: {groups} (default: all of these), or growth",
    )
    parser.add_argument("--json", action="store_true", help="print only the JSON object")
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--quick", action="store_true", help="rough figures in much less time")
    size.add_argument("--full", action="store_true", help="more faults, and larger pools")
    parser.add_argument("--seconds", type=float, help="duration of one measurement of a rate, 0.1-60")
    parser.add_argument("--output", type=Path, help="also write the JSON object to a new file")
    arguments = parser.parse_args(argv)
    if arguments.against and arguments.part in PARTS.keys() - {"growth"}:
        parser.error(f"with --against, the part must be one of: writers, clients, growth, {groups}")
    if not arguments.against and arguments.part in earlier.GROUPS:
        parser.error(f"{arguments.part} requires --against")
    if arguments.seconds is not None and not 0.1 <= arguments.seconds <= 60:
        parser.error("--seconds must be 0.1-60")
    if arguments.output and arguments.output.exists():
        parser.error(f"{arguments.output} exists and is not overwritten")
    return arguments


def _plan(arguments: argparse.Namespace) -> Plan:
    plan = Plan()
    if arguments.quick:
        plan = _QUICK
    elif arguments.full:
        plan = _FULL
    if seconds := arguments.seconds:
        plan = replace(plan, seconds=seconds, headline=replace(plan.headline, seconds=seconds))
    return plan


def _run_part(argv: list[str]) -> int:
    """Run a part with the common options. The last line of standard output is one JSON object."""
    arguments = _arguments(argv)
    began = time.monotonic()
    result: dict[str, Any] = {"format": FORMAT, "machine": _machine()}
    with tempfile.TemporaryDirectory(prefix="mhsm-benchmark-") as temporary:
        result |= _measure(arguments.part, arguments.against, _plan(arguments), Path(temporary))
    result["seconds"] = round(time.monotonic() - began, 1)
    if arguments.output:
        with arguments.output.open("x") as file:
            file.write(json.dumps(result, indent=2) + "\n")
    if not arguments.json:
        print_tables(result)
    print(json.dumps(result))
    problems = list(_problems(result))
    for problem in problems:
        _say(problem)
    return int(bool(problems))


def main(argv: list[str]) -> int:
    """Run a benchmark. The exit code is 1 if it misses a target or cannot finish."""
    try:
        if argv and argv[0] in PARTS_WITH_OWN_OPTIONS:
            return PARTS_WITH_OWN_OPTIONS[argv[0]](argv[1:])
        return _run_part(argv)
    except KeyboardInterrupt:
        _say("interrupted")
        return 130
    except (RuntimeError, TimeoutError) as error:
        _say(str(error))
        return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
