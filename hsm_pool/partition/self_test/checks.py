"""Runs self-tests and compares their results. Nothing here uses ``assert``, which Python can strip."""

from __future__ import annotations

import hashlib
import traceback
from collections.abc import Callable, Mapping
from pathlib import Path

from hsm_pool.partition.self_test.known_answers import KNOWN_ANSWERS

SelfTest = Callable[[], bytes | None]
"""Returns a deterministic result for comparison with its known answer, or None if the result is random."""


class WrongResult(Exception):
    """An algorithm returned a result that it must not return."""


class TimedOut(BaseException):
    """Raised by a signal handler. It is not an Exception, so that the code under test does not catch it."""


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise WrongResult(problem)


def fingerprint(result: bytes) -> str:
    return hashlib.sha256(result).hexdigest()[:32]


def run(tests: Mapping[str, SelfTest]) -> list[str]:
    """Run every test, and return one line for each failure."""
    failures: list[str] = []
    for name, test in tests.items():
        try:
            result = test()
            if result is not None:
                require(fingerprint(result) == KNOWN_ANSWERS[name], "the result is not the known answer")
        except TimedOut:
            return [*failures, f"{name}: the test did not finish in time"]
        except WrongResult as error:
            failures.append(f"{name}: {error}")
        except Exception as error:  # noqa: BLE001 - faulty code can raise anything
            frame = traceback.extract_tb(error.__traceback__)[-1]
            failures.append(f"{name}: {type(error).__name__} at {Path(frame.filename).name}:{frame.lineno}")
    return failures
