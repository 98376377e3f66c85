"""Finds a test that kills a mutant, among the tests that reach its check."""

from __future__ import annotations

import sys
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import groupby

from tests.mutants.checks.rules import Check
from tests.mutants.checks.runner import Result, Runner

_SECONDS_PER_CHECK = 15
_POOL_START_SECONDS = 5


def find_tests(runner: Runner, checks: Sequence[Check]) -> Iterator[tuple[Check, str]]:
    reaching: dict[Check, list[Result]] = defaultdict(list)
    for file, tests in groupby(runner.items, key=lambda test: test.partition("::")[0]):
        results = runner.run(list(tests))
        passed = [result for result in results if result.passed]
        print(f"{file}: {len(passed)} of {len(results)} tests pass", file=sys.stderr, flush=True)
        for result in passed:
            if "make_api_pool" in runner.items[result.test].fixturenames:
                result.seconds += _POOL_START_SECONDS
            for check in result.reached:
                reaching[check].append(result)
    for check in checks:
        if test := _find_test(runner, check, list(_candidates(reaching[check]))):
            yield check, test


def _candidates(results: list[Result]) -> Iterator[str]:
    """Prefer quick tests, but do not let the cases of one large table use up the time."""
    spent: Counter[str] = Counter()
    ranks = {}
    for result in sorted(results, key=lambda result: result.seconds):
        function = result.test.partition("[")[0]
        spent[function] += result.seconds
        ranks[result.test] = spent[function]
    seconds = 0.0
    for result in sorted(results, key=lambda result: ranks[result.test]):
        if seconds < _SECONDS_PER_CHECK:
            yield result.test
        seconds += result.seconds


def _find_test(runner: Runner, check: Check, candidates: list[str]) -> str | None:
    if not candidates:
        return None
    if runner.kills(candidates[0], check):
        return candidates[0]
    remaining = candidates[1:]
    while remaining and (results := runner.run(remaining, check)):
        last = results[-1]
        if last.failed and runner.kills(last.test, check):
            return last.test
        if not (last.passed or last.failed):  # the mutant hangs, or breaks a fixture
            return None
        remaining = remaining[len(results) :]
    return None
