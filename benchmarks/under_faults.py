"""The duration of users' actions during each fault, on this checkout and on an earlier commit."""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks import earlier
from tests.upgrade.faults.actions import observe
from tests.upgrade.faults.states import STATES
from tests.upgrade.released import CURRENT, LATEST, Program, unpack

_RATIO_MAX = 2.0
_NOISE_SECONDS = 0.25
"""A smaller increase is not reported. Starting a command takes longer, and is not part of the durations."""
_ROUNDS_MAX = 3

_Durations = Mapping[str, Sequence[float]]


def slower_actions(now: _Durations, before: _Durations) -> list[dict[str, Any]]:
    """Return the actions whose shortest run takes over twice as long as before."""
    shortest = [(action, min(now[action]), min(before[action])) for action in now]
    return [
        {"action": action, "seconds": round(seconds, 2), "earlier_seconds": round(earlier_seconds, 2)}
        for action, seconds, earlier_seconds in shortest
        if seconds > max(_RATIO_MAX * earlier_seconds, earlier_seconds + _NOISE_SECONDS)
    ]


def _measure(state: str, released: Program) -> list[dict[str, Any]]:
    """Alternate between the versions for as long as an action seems slower."""
    now: defaultdict[str, list[float]] = defaultdict(list)
    before: defaultdict[str, list[float]] = defaultdict(list)
    for _ in range(_ROUNDS_MAX):
        for program, durations in ((released, before), (CURRENT, now)):
            for action, outcome in observe(program, state).items():
                durations[action].append(outcome.seconds)
        if not slower_actions(now, before):
            break
    return [{"state": state, **row} for row in slower_actions(now, before)]


def main() -> int:
    """Print each action that takes over twice as long, and return 1 if there is one."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", metavar="COMMIT", required=True, help="release 1.4 or a later commit")
    parser.add_argument("--states", nargs="+", choices=STATES, default=STATES, metavar="STATE")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args()
    try:
        release = replace(LATEST, commit=earlier.resolve(arguments.against))
    except RuntimeError as error:
        parser.error(str(error))
    progress = sys.stderr if arguments.json else sys.stdout
    rows = []
    with tempfile.TemporaryDirectory(prefix="mhsm-benchmark-") as directory:
        released = unpack(release, Path(directory))
        for state in arguments.states:
            slower = _measure(state, released)
            print(f"{'MISSED' if slower else 'met':6} {state}", file=progress, flush=True)
            for row in slower:
                print(f"  {row['seconds']} s, was {row['earlier_seconds']} s: {row['action']}", file=progress)
            rows += slower
    if arguments.json:
        print(json.dumps({"against": arguments.against, "slower": rows, "within_target": not rows}))
    return int(bool(rows))


if __name__ == "__main__":
    sys.exit(main())
