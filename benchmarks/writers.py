"""Key creations and signatures per second over REST, compared with an earlier commit or with Vault."""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from rich.console import Console
from rich.table import Table

from benchmarks import earlier, key_creation, vault
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.key_creation import Sample
from benchmarks.operations import ES256, create_keys, rest_request
from benchmarks.request import Request
from benchmarks.sender import Sender
from benchmarks.summaries import alternate, summary
from benchmarks.vault_cluster import VaultCluster

_RATIO_MIN = 0.95
"""The lowest acceptable median ratio of a rate to that of the earlier commit."""
_ROUNDS_PER_POOL = 4
"""Keys accumulate, and a pool holds at most 5,000."""
_KEYS_MAX = 240
_SIGN_CONNECTIONS = 16
_SIGN_WARM_UP_SECONDS = 0.2
_SIGN_SECONDS_PER_KEY = 0.0125
"""Makes the signatures take about as long as the keys of one writer."""
_Rounds = Sequence[tuple[Sample, Sample]]


def measure(commit: str | None, rounds: int, keys: int, directory: Path) -> dict[str, Any]:
    """Alternate between this checkout and the baseline, which is Vault if there is no commit."""
    tree = None
    if commit:
        commit = earlier.resolve(commit)
        tree = earlier.unpack(commit, directory / "tree")
    samples: dict[str, list[tuple[Sample, Sample]]] = {}
    for first in range(0, rounds, _ROUNDS_PER_POOL):
        repeats = min(_ROUNDS_PER_POOL, rounds - first)
        print(f"benchmark: rounds {first + 1}-{first + repeats} of {rounds}", file=sys.stderr, flush=True)
        with ExitStack() as stack:
            sender = stack.enter_context(Sender())
            if tree:
                baseline = _workloads(*_start_pool(stack, directory / f"earlier-{first}", tree), sender, keys)
            else:
                baseline = _workloads(*_start_vault(stack, directory / f"vault-{first}"), sender, keys)
                del baseline["rotating_writer"]  # only Vault's leader handles writes
            own = _workloads(*_start_pool(stack, directory / f"pool-{first}", None), sender, keys)
            for name in baseline:
                samples.setdefault(name, []).extend(alternate(own[name], baseline[name], repeats))
    return compare(commit, samples)


def compare(commit: str | None, samples: Mapping[str, _Rounds]) -> dict[str, Any]:
    """Summarize the rounds. Each ratio is of one round, and only a comparison with a commit has targets."""
    figures: dict[str, dict[str, Any]] = {}
    for name, rounds in samples.items():
        ratios = [own.per_second / baseline.per_second for own, baseline in rounds]
        figures[name] = {
            "pool": key_creation.summarize([own for own, _ in rounds]),
            "baseline": key_creation.summarize([baseline for _, baseline in rounds]),
            "ratio": summary(ratios, 3),
        }
        if commit:
            figures[name] |= {"target": _RATIO_MIN, "within_target": median(ratios) >= _RATIO_MIN}
    result: dict[str, Any] = {"against": commit or VaultCluster.name, "figures": figures}
    if commit:
        result["within_target"] = all(figure["within_target"] for figure in figures.values())
    return result


def _start_pool(stack: ExitStack, directory: Path, tree: Path | None) -> tuple[key_creation.Server, Request]:
    pool = stack.enter_context(closing(BenchmarkPool(directory, tree=tree, attended=False)))
    pool.wait_until_healthy()
    with pool.client() as client:
        create_keys(client)
    return key_creation.PoolUrl(pool), rest_request(ES256, pool)


def _start_vault(stack: ExitStack, directory: Path) -> tuple[key_creation.Server, Request]:
    program = vault.installed()
    if not program:
        raise RuntimeError("Vault is not installed: run scripts/setup vault")
    cluster = stack.enter_context(VaultCluster(program, directory))
    cluster.create_keys()
    cluster.wait_for_voters()
    return cluster, cluster.request(ES256)


def _workloads(
    server: key_creation.Server, sign: Request, sender: Sender, keys: int
) -> dict[str, Callable[[], Sample]]:
    def signatures() -> Sample:
        seconds = keys * _SIGN_SECONDS_PER_KEY
        rate, _ = sender.measure(sign, _SIGN_CONNECTIONS, lambda: 0.0, _SIGN_WARM_UP_SECONDS, seconds)
        return Sample(per_second=rate)

    return {
        "one_writer": partial(key_creation.one_writer, server, keys),
        "rotating_writer": partial(key_creation.rotating_writer, server, keys),
        "eight_writers": partial(key_creation.eight_writers, server, keys),
        "signatures": signatures,
    }


def table(result: dict[str, Any]) -> Table:
    """Return the medians and ranges."""
    rows = Table("per second", "pool", result["against"][:12], "ratio", "p99 ms", "target")
    for name, figure in result["figures"].items():
        sides = figure["pool"], figure["baseline"]
        target = ""
        if "target" in figure:
            target = f"{figure['target']}: " + {True: "met", False: "MISSED"}[figure["within_target"]]
        rows.add_row(
            name.replace("_", " "),
            *("{median:.0f} ({minimum:.0f}-{maximum:.0f})".format(**side["per_second"]) for side in sides),
            "{median:.2f} ({minimum:.2f}-{maximum:.2f})".format(**figure["ratio"]),
            " / ".join(f"{side['p99_ms']:.0f}" for side in sides if "p99_ms" in side),
            target,
        )
    return rows


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark. The exit code is 1 if a figure misses its target."""
    parser = argparse.ArgumentParser(prog="benchmark writers", description=__doc__)
    parser.add_argument("--against", metavar="COMMIT", help="compare with this commit instead of Vault")
    parser.add_argument("--rounds", type=int, default=12, help="a round takes about 20 s (default: 12)")
    parser.add_argument("--keys", type=int, default=120, help="keys of one writer in a round (default: 120)")
    parser.add_argument("--json", action="store_true", help="print only the JSON object")
    arguments = parser.parse_args(argv)
    if arguments.rounds < 1 or not 3 <= arguments.keys <= _KEYS_MAX:
        parser.error(f"--rounds must be at least 1, and --keys must be 3-{_KEYS_MAX}")
    with tempfile.TemporaryDirectory(prefix="mhsm-benchmark-") as temporary:
        try:
            result = measure(arguments.against, arguments.rounds, arguments.keys, Path(temporary))
        except (RuntimeError, TimeoutError) as error:
            sys.exit(f"benchmark: {error}")
    if not arguments.json:
        Console(width=130).print(table(result))
    print(json.dumps(result))
    return int(not result.get("within_target", True))


if __name__ == "__main__":
    sys.exit(main())
