"""Runs the generated mutants and prints the counts: ``python -m tests.mutants.write_path``.

The exit code is 1 if a mutant survives: it passes the self-test, and then either stores something that
unchanged code misreads, or fails in another way than by the read-back.
"""

from __future__ import annotations

import argparse
import gc
import importlib
import sys
import tempfile
import warnings
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import CodeType, SimpleNamespace

from hsm_pool.errors import WriteNotVerified
from hsm_pool.partition.self_test import checks, storage
from tests.mutants.forked import Limits, in_child, replace_modules
from tests.mutants.write_path import rules, workload

NO_START = "cannot be imported"
SELF_TEST = "stopped by the self-test"
READ_BACK = "stopped only by the read-back"
HARMLESS = "read correctly by unchanged code"
SURVIVOR = "survivors"
_LIMITS = Limits(cpu_seconds=10, wall_seconds=120, memory_bytes=2 << 30)
_IMPORTED_AGAIN = (
    "hsm_pool.partition.store",
    "hsm_pool.partition.backup",
    "hsm_pool.partition.self_test",
    "tests.support.states",
    workload.__name__,
)


def _run_mutated(code: CodeType, steps: list[SimpleNamespace], directory: Path) -> Iterator[object]:
    """Yield the self-test's result, then the workload's outputs, then how the workload ended."""
    replace_modules({code.co_filename: code})
    for name in [name for name in sys.modules if name.startswith(_IMPORTED_AGAIN)]:
        del sys.modules[name]
    try:
        tests = importlib.import_module(storage.__name__).tests(directory)
    except Exception:  # noqa: BLE001 - a mutant can raise anything
        yield NO_START
        return
    yield SELF_TEST if any(checks.run({name: test}) for name, test in tests.items()) else None
    try:
        yield from importlib.import_module(workload.__name__).write(steps)
    except WriteNotVerified:
        yield READ_BACK
    else:
        yield HARMLESS


def judge(mutant: rules.LineMutant, steps: list[SimpleNamespace]) -> tuple[str, str]:
    """Return the verdict, and what it would be without the self-test."""
    code = compile(mutant.source(), f"hsm_pool.partition.store.{mutant.module}", "exec", dont_inherit=True)
    with tempfile.TemporaryDirectory() as directory:
        # A process that is killed has no result. It is reported as a survivor, so that someone looks at it.
        stopped, *results = in_child(partial(_run_mutated, code, steps, Path(directory)), _LIMITS) or [None]
    ending = results.pop() if results and isinstance(results[-1], str) else SURVIVOR
    try:
        workload.verify(steps, results)
    except Exception:  # noqa: BLE001 - any failure to read is harm
        ending = SURVIVOR
    return stopped or ending, ending


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=2026)
    parser.add_argument("--every", type=int, default=1, metavar="N", help="run only every Nth mutant")
    parser.add_argument(
        "--mutant",
        nargs=3,
        action="append",
        metavar=("MODULE", "LINE", "TEXT"),
        help="run this mutant instead",
    )
    arguments = parser.parse_args()
    mutants = [rules.LineMutant(module, int(line), text) for module, line, text in arguments.mutant or ()]
    mutants = mutants or rules.generate()[:: arguments.every]
    steps = workload.plan(arguments.seed)
    warnings.simplefilter("ignore", SyntaxWarning)
    gc.freeze()  # otherwise each child's first collection copies the whole heap
    unchanged = rules.LineMutant("chain", 1, rules.source_of("chain").splitlines()[0])
    if judge(unchanged, steps) != (HARMLESS, HARMLESS):
        sys.exit("unchanged code must pass the self-test and the workload")

    counts = Counter(dict.fromkeys((NO_START, SELF_TEST, READ_BACK, HARMLESS, SURVIVOR), 0))
    read_back_alone = 0
    for mutant in mutants:
        verdict, without_self_test = judge(mutant, steps)
        counts[verdict] += 1
        read_back_alone += without_self_test == READ_BACK
        if verdict not in {NO_START, SELF_TEST}:
            print(f"{verdict}: {mutant}", flush=True)
    print(f"\n{len(mutants):5} mutants")
    for verdict, count in counts.items():
        print(f"{count:5} {verdict}")
    print(f"{read_back_alone:5} would be stopped by the read-back without the self-test")
    return 1 if counts[SURVIVOR] else 0


if __name__ == "__main__":
    sys.exit(main())
