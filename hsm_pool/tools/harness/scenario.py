"""The progress messages, working directory and exit codes that the demo and the rehearsal share."""

from __future__ import annotations

import argparse
import json
import random
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, ClassVar, Final

from hsm_pool.errors import MHSMError
from hsm_pool.tools.harness.attended_pool import AttendedPool
from hsm_pool.tools.harness.interruption import interruptible
from hsm_pool.tools.harness.temporary_data import cleanup_process

_INTERRUPTED: Final = 130


class Scenario(ABC):
    interruption_message: ClassVar[str]
    pools: Sequence[AttendedPool]
    """Every pool that the scenario may start. They are also stopped if this process is killed."""

    def __init__(self, directory: Path, seed: int, *, quiet: bool) -> None:
        self._directory = directory
        self._seed = seed
        self._quiet = quiet
        self._started = time.monotonic()

    def say(self, text: str) -> None:
        if not self._quiet:
            print(f"[{time.monotonic() - self._started:6.1f} s] {text}", flush=True)

    @abstractmethod
    def run(self) -> dict[str, Any]:
        """Run the scenario, stop its pools and return the summary."""

    @abstractmethod
    def failure_summary(self) -> dict[str, Any]:
        """Return the summary of a run that raised an error."""


def run_command(name: str, create: Callable[..., Scenario], arguments: argparse.Namespace) -> int:
    """Run a scenario with the options --seed, --keep and --json. Print its summary; return the exit code."""
    seed = random.SystemRandom().randrange(2**31) if arguments.seed is None else arguments.seed
    with interruptible(), tempfile.TemporaryDirectory(prefix=f"mhsm-{name}-") as temporary:
        directory = Path(temporary)
        if arguments.keep:
            directory = arguments.keep.absolute()
            directory.mkdir(mode=0o700, parents=True)
        scenario = create(directory, seed=seed, quiet=arguments.json)
        try:
            with cleanup_process(Path(temporary), *(pool.directory for pool in scenario.pools)):
                summary = scenario.run()
        except KeyboardInterrupt:
            disposition = "is kept" if arguments.keep else "is deleted"
            print(f"{name}: {scenario.interruption_message}; {directory} {disposition}", file=sys.stderr)
            return _INTERRUPTED
        except (RuntimeError, TimeoutError, MHSMError) as error:
            print(f"{name}: {error} (seed {seed})", file=sys.stderr)
            summary = scenario.failure_summary()
    print(json.dumps(summary))
    return 0 if summary["ok"] else 1
