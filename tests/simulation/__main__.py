"""Run schedules: ``python -m tests.simulation --help``."""

from __future__ import annotations

import argparse
import gc
import os
import random
import sys
import time
from collections import Counter
from pathlib import Path

import structlog

from tests.simulation.product import import_product

FAILED_BEFORE = Path(__file__).parent / "seeds.txt"
_MODULES = (
    "hsm_pool.partition.ceremony.epochs",
    "hsm_pool.partition.runtime.activation",
    "hsm_pool.partition.services.keys.crypto",
    "hsm_pool.partition.services.keys.keys",
    "hsm_pool.partition.services.objects.objects",
    "hsm_pool.partition.services.vaults.certificates",
    "hsm_pool.partition.services.vaults.secrets",
    "hsm_pool.partition.services.vaults.vaults",
)
_CYCLE = 10
_REMAINDERS = {"vaults": 0, "idle": 3}
"""A seed's remainder modulo ``_CYCLE`` selects these scenarios. All other seeds run the key scenario."""


def main() -> int:
    """Run schedules until one fails, and return 1 if one does."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first schedule")
    parser.add_argument("--schedules", type=int, default=1, help="how many consecutive seeds to run")
    parser.add_argument("--seconds", type=float, help="start no schedule after this much CPU time")
    parser.add_argument("--replay", action="store_true", help="begin with the seeds that failed once")
    parser.add_argument("--trace", action="store_true", help="print every event")
    scenario_options = parser.add_mutually_exclusive_group()
    for name, remainder in _REMAINDERS.items():
        scenario_options.add_argument(
            f"--{name}", dest="remainder", action="store_const", const=remainder, help="only this scenario"
        )
    options = parser.parse_args()
    if options.schedules < 1:
        parser.error("--schedules must be at least 1")

    gc.disable()
    import_product(_MODULES)
    random.seed(0)
    os.urandom = random.randbytes
    logs = "debug" if options.trace else "critical"
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logs))
    from tests.simulation import cryptography_setup

    cryptography_setup.install()
    cryptography_setup.omit_officers()
    from tests.simulation import idle_pool, pool, vault_pool

    disks = pool.new_disks()
    seeds = list(range(options.seed, options.seed + options.schedules))
    scenarios = {_REMAINDERS["vaults"]: vault_pool.VaultPool, _REMAINDERS["idle"]: idle_pool.IdlePool}
    if options.remainder is not None:
        first = options.seed + (options.remainder - options.seed) % _CYCLE
        seeds = [first + number * _CYCLE for number in range(options.schedules)]
    if options.replay:
        lines = FAILED_BEFORE.read_text().splitlines()
        seeds = [int(line.split()[0]) for line in lines if line and line[0] != "#"] + seeds
    counts: Counter[str] = Counter()
    started, virtual, done = time.process_time(), 0.0, 0
    gc.freeze()
    for seed in seeds:
        if options.seconds and time.process_time() - started > options.seconds:
            break
        random.seed(seed)
        scenario = scenarios.get(seed % _CYCLE, pool.Pool)
        schedule = scenario(seed, disks, print if options.trace else lambda _: None)
        try:
            schedule.run()
        except pool.Failure as failure:
            seconds = time.process_time() - started
            print(f"schedule {done + 1}, after {seconds:.1f} s, fails: {failure}")
            print(f"repeat it: python -m tests.simulation --seed {seed} --trace")
            return 1
        counts += schedule.counts
        virtual += schedule.scheduler.now
        done += 1
        if done % 50 == 0:
            gc.collect()
    seconds = time.process_time() - started
    print(f"{done} schedules, {virtual:.0f} s of virtual time in {seconds:.1f} s of processor time")
    print(", ".join(f"{count} {what}" for what, count in sorted(counts.items())))
    return 0


if __name__ == "__main__":
    # The order of sets must be the same in each run.
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, "-m", "tests.simulation", *sys.argv[1:]])  # noqa: S606
    sys.exit(main())
