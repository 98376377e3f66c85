"""The base class for a partition's periodic background jobs, each of which has its own thread."""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod

import structlog

from hsm_pool.errors import MHSMError
from hsm_pool.partition.store.replica import Stopped

_log = structlog.get_logger()


class PeriodicJob(ABC):
    """Runs a pass at a fixed interval until it is closed or the replica stops.

    Args:
        name: The name of the thread, also used in logs.
        pause_seconds: The pause between two passes.
    """

    def __init__(self, name: str, pause_seconds: float) -> None:
        self._pause_seconds = pause_seconds
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        """Start the job's thread."""
        self._thread.start()

    def close(self) -> None:
        """Stop the job and wait for the current pass to finish."""
        self._stopping.set()
        self._thread.join()

    @abstractmethod
    def _pass(self) -> None:
        """Do one round of work. Failed work is left to the next pass or to another partition."""

    def _run(self) -> None:
        while not self._stopping.wait(self._pause_seconds):
            try:
                self._pass()
            except Stopped:
                return
            except MHSMError as error:
                _log.debug("background job postponed", work=self._thread.name, reason=error.reason)
