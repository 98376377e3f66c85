"""The duration of ``mhsm status`` on a healthy pool, relative to that command of an earlier commit."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import time
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks import earlier
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.summaries import alternate
from hsm_pool.common.process import interpreter
from hsm_pool.tools.harness.temporary_data import temporary_data_directory
from tests.upgrade.released import LATEST, Program, unpack

_ROUNDS = 15
_RATIO_MAX = 1.1


def _time_status(program: Program, directory: Path, options: list[str]) -> float:
    command = interpreter.module_command("hsm_pool.cli", "status", f"--data-dir={directory}", *options)
    began = time.monotonic()
    subprocess.run(command, check=True, capture_output=True, env=os.environ | program.environment)
    return time.monotonic() - began


def main() -> int:
    """Print the ratio for the text and for the JSON, and return 1 if one is over the target."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", metavar="COMMIT", required=True, help="release 1.5 or a later commit")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args()
    ratios = {}
    with temporary_data_directory("mhsm-benchmark-") as directory:
        # Both commits are unpacked, so that they are imported in the same way.
        now, before = (
            unpack(replace(LATEST, commit=earlier.resolve(commit)), directory.with_name(name))
            for name, commit in (("now", "HEAD"), ("before", arguments.against))
        )
        with closing(BenchmarkPool(directory, attended=False)) as pool:
            for name, options in (("text", []), ("json", ["--json"])):
                time_status = partial(_time_status, directory=pool.directory, options=options)
                rounds = alternate(partial(time_status, now), partial(time_status, before), _ROUNDS)
                ratios[name] = round(median(new / old for new, old in rounds), 2)
                line = f"{'met' if ratios[name] <= _RATIO_MAX else 'MISSED':6} {name}: {ratios[name]}"
                print(line, file=sys.stderr if arguments.json else sys.stdout, flush=True)
    is_met = max(ratios.values()) <= _RATIO_MAX
    if arguments.json:
        print(json.dumps({"against": arguments.against, "ratios": ratios, "within_target": is_met}))
    return int(not is_met)


if __name__ == "__main__":
    sys.exit(main())
