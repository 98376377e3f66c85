"""The duration of ``mhsm run -- true`` while one partition is paused, relative to a healthy pool."""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import time
from contextlib import closing
from functools import partial
from statistics import median

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.summaries import alternate
from hsm_pool.common.process import interpreter
from hsm_pool.limits import PARTITIONS
from hsm_pool.tools.harness.temporary_data import temporary_data_directory

_ROUNDS = 3
_RATIO_MAX = 2.0


def _time_run(pool: BenchmarkPool) -> float:
    command = interpreter.module_command("hsm_pool.cli", "run", f"--data-dir={pool.directory}", "--", "true")
    began = time.monotonic()
    subprocess.run(command, check=True, capture_output=True)
    return time.monotonic() - began


def _time_paused_run(pool: BenchmarkPool, partition: int) -> float:
    pool.mhsm("kill", str(partition), "--signal", "STOP")
    try:
        return _time_run(pool)
    finally:
        pool.mhsm("kill", str(partition), "--signal", "CONT")
        pool.wait_until_healthy()


def main() -> int:
    """Print the ratio for each partition, and return 1 if one is over the target."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args()
    ratios = []
    with (
        temporary_data_directory("mhsm-benchmark-") as directory,
        closing(BenchmarkPool(directory, options=("--testing",), attended=False)) as pool,
    ):
        for partition in range(PARTITIONS):
            rounds = alternate(partial(_time_paused_run, pool, partition), partial(_time_run, pool), _ROUNDS)
            ratios.append(round(median(paused / healthy for paused, healthy in rounds), 2))
            line = f"{'met' if ratios[-1] <= _RATIO_MAX else 'MISSED':6} partition {partition}: {ratios[-1]}"
            print(line, file=sys.stderr if arguments.json else sys.stdout, flush=True)
    is_met = max(ratios) <= _RATIO_MAX
    if arguments.json:
        print(json.dumps({"ratios": ratios, "within_target": is_met}))
    return int(not is_met)


if __name__ == "__main__":
    sys.exit(main())
