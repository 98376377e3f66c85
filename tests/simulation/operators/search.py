"""Runs each history in a forked process, so that none depends on those before it."""

from __future__ import annotations

import gc
import json
import os
import sys
import traceback
from pathlib import Path
from typing import NamedTuple

from tests.simulation.operators import environment
from tests.simulation.operators.history import History, shrink
from tests.simulation.operators.pool import SharedLayout
from tests.simulation.operators.run import Run


class Result(NamedTuple):
    counts: dict[str, int]
    check: str = ""
    """Identifies the check that failed, without the details that vary between histories."""
    failure: str = ""


class Search:
    def __init__(self, directory: Path) -> None:
        self._layouts = {
            "primary": SharedLayout(directory / "primary", "1" * 32),
            "extension": SharedLayout(directory / "extension", "1" * 32, directory / "primary"),
            "recovered": SharedLayout(directory / "recovered", "2" * 32),
            "heir": SharedLayout(directory / "heir", "1" * 32),  # a recovered disk keeps its pool's ID
        }
        environment.install(directory)
        # The children inherit the modules that the product imports on first use.
        Run(History(0, "extended", "platform", ()), self._layouts, lambda _: None).run()
        gc.freeze()

    def run(self, history: History, *, trace: bool = False) -> Result:
        sys.stdout.flush()
        reading, writing = os.pipe()
        child = os.fork()
        if not child:
            try:
                with os.fdopen(writing, "w") as pipe:
                    json.dump(self._run(history, trace), pipe)
                sys.stdout.flush()
            finally:
                os._exit(0)
        os.close(writing)
        with os.fdopen(reading) as pipe:
            result = Result(*json.load(pipe))
        os.waitpid(child, 0)
        return result

    def _run(self, history: History, trace: bool) -> Result:
        try:
            return Result(Run(history, self._layouts, print if trace else lambda _: None).run())
        except Exception as error:  # noqa: BLE001 - any error of a check or of a product's thread is a finding
            if trace:
                traceback.print_exc(file=sys.stdout)
            if isinstance(error, AssertionError):
                return Result({}, str(error).partition(":")[0], f"{error}" or "an assertion failed")
            return Result({}, type(error).__name__, f"{type(error).__name__}: {error}")

    def shorten(self, history: History, check: str) -> History:
        def fails(candidate: History) -> bool:
            result = self.run(candidate)
            return bool(result.failure) and result.check == check

        return shrink(history, fails)
