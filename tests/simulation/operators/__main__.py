"""Search operators' histories: ``python -m tests.simulation.operators --help``."""

from __future__ import annotations

import argparse
import gc
import os
import random
import sys
import tempfile
from collections import Counter
from pathlib import Path

import structlog

from tests.simulation.operators.history import History
from tests.simulation.product import import_product

_MODULES = ("hsm_pool.partition.server", "hsm_pool.partition.start_checks")
_PROGRESS_EVERY = 100


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first history")
    parser.add_argument("--histories", type=int, default=1, help="how many consecutive seeds to run")
    parser.add_argument("--replay", type=Path, help="run the histories in this file instead")
    parser.add_argument("--keep-going", action="store_true", help="list all failures, and shorten none")
    parser.add_argument("--trace", action="store_true", help="print each step's outcome, and the warnings")
    options = parser.parse_args()
    if options.histories < 1:
        parser.error("--histories must be at least 1")
    return options


def main(options: argparse.Namespace, directory: Path) -> int:
    gc.disable()
    import_product(_MODULES, preempt=False)
    os.urandom = random.randbytes
    structlog.configure(
        wrapper_class=structlog.make_filtering_bound_logger("warning" if options.trace else "critical"),
        logger_factory=structlog.PrintLoggerFactory() if options.trace else structlog.ReturnLoggerFactory(),
    )
    from tests.simulation.operators.generation import generate
    from tests.simulation.operators.search import Search

    search = Search(directory)
    histories = [generate(options.seed + number) for number in range(options.histories)]
    if options.replay:
        histories = [History.parse(text) for text in options.replay.read_text().split("\n\n")]
    counts: Counter[str] = Counter()
    failures = 0
    for number, history in enumerate(histories, start=1):
        result = search.run(history, trace=options.trace)
        counts.update(result.counts)
        if result.failure:
            failures += 1
            print(f"history {number} (seed {history.seed}) fails: {result.failure}")
            if not options.keep_going:
                short = search.shorten(history, result.check)
                print(
                    f"shortened from {len(history.steps)} to {len(short.steps)} steps; save it for --replay:"
                )
                print(short)
                return 1
        if number % _PROGRESS_EVERY == 0:
            print(f"{number} of {len(histories)} histories", file=sys.stderr)
    for what, count in sorted(counts.items()):
        print(f"{count:7} {what}")
    seconds = os.times().children_user + os.times().children_system
    print(f"{len(histories) - failures} of {len(histories)} histories pass, in {seconds:.0f} CPU seconds")
    return int(failures > 0)


if __name__ == "__main__":
    # The order of sets must be the same in each run.
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, "-m", __package__, *sys.argv[1:]])  # noqa: S606
    memory = Path("/dev/shm")  # noqa: S108 - the directory in it is private
    with tempfile.TemporaryDirectory(dir=memory if os.access(memory, os.W_OK) else None) as temporary:
        sys.exit(main(_options(), Path(temporary)))
