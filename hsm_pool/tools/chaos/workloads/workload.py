"""The base class for workloads: workers that run steps in a loop, followed by a final check."""

from __future__ import annotations

import random
import threading
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final, TypeVar

from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError, NotActivated, PoolLocked, RequestError, StateError
from hsm_pool.tools.chaos.observations import Findings, Observations
from hsm_pool.tools.chaos.under_test import PoolUnderTest

T = TypeVar("T")
RESOLVE_SECONDS: Final = 120.0
"""How long a change with an unknown outcome is still retried after the load has ended."""


@dataclass(frozen=True, slots=True)
class WorkloadContext:
    pool: PoolUnderTest
    observations: Observations
    findings: Findings
    seed: int
    replay_command: str
    program: str
    """The shell command that the ``program`` workload runs."""
    stop: threading.Event
    """Set when the load ends."""
    healing: threading.Event = field(default_factory=threading.Event)
    """Set between the end of a fault and the pool's recovery."""
    run_options: Sequence[str] = ()
    """The options of the ``mhsm run`` that runs the program."""


class Workload:
    """A group of worker threads that use the pool.

    Each worker calls ``step`` in a loop. ``step`` may let errors from the pool propagate. An availability
    error is ignored, because the failure was already counted when the call was made. An unexpected rejection
    of a request is reported as a violation. Any other exception is a bug in the chaos tool and ends the run.
    """

    name: ClassVar[str]
    description: ClassVar[str]
    workers: ClassVar[int] = 2
    pause_seconds: ClassVar[float] = 0.0
    """Minimum interval between a worker's steps, regardless of the rate. Used for slow operations."""

    def __init__(self, context: WorkloadContext) -> None:
        self.context = context
        self._connected: list[Pool] = []
        self.has_unresolved_write = False
        """Whether :meth:`retry_until_resolved` gave up, so that the expected state is not known."""

    def connect(self, name: str = "application", pool: PoolUnderTest | None = None, **options: Any) -> Pool:
        """Return a client that uses the identity called ``name``. It stays open until :meth:`close`."""
        client = (pool or self.context.pool).client(name=name, **options)
        self._connected.append(client)
        return client

    def prepare(self) -> None:
        """Create the clients and keys that the workers need. Called while the pool is healthy."""

    def step(self, worker: int, rng: random.Random, /) -> None:
        raise NotImplementedError

    def after_idle(self, rng: random.Random, /) -> None:
        """Send the first requests after the pool has been left idle, before the worker threads resume."""

    def try_sign(self, client: Pool, key_id: str, digest: bytes, *denials: type[MHSMError]) -> bool:
        """Sign with a P-256 key. Return False if the request fails with one of ``denials``."""
        try:
            self.context.observations.observe(
                "cryptography", lambda: client.sign(f"keys/{key_id}", "ES256", digest)
            )
        except denials:
            return False
        return True

    def retry_until_resolved(self, send: Callable[[str], T]) -> T | None:
        """Send a write request, and retry it with the same request ID until its outcome is known.

        ``send`` gets the request ID. If the pool rejects the change, that is a violation, which fails the
        run.

        Returns:
            The response. None if the change was rejected, or if it was still failing RESOLVE_SECONDS after
            the workers were told to stop.
        """
        request_id, given_up_at = str(uuid.uuid4()), 0.0
        while not given_up_at or time.monotonic() < given_up_at:
            try:
                return self.context.observations.observe("write", lambda: send(request_id))
            except MHSMError as error:
                if is_rejection(error):
                    self.context.findings.add("unexpected refusal", f"{self.name}: {error!r}")
                    return None
            if self.context.stop.wait(0.05):
                given_up_at = given_up_at or time.monotonic() + RESOLVE_SECONDS
                time.sleep(0.05)
        self.has_unresolved_write = True
        return None

    def finish(self) -> None:
        """Run the final checks, after the workers have stopped and the pool has recovered."""

    def why_inconclusive(self) -> str:
        """Return what the load lacked for the final checks to prove anything, or ""."""
        return ""

    def canaries(self) -> Mapping[str, bytes]:
        """Return secret values that the workload stored in the pool, keyed by a description of each.

        After the run, the pool's files are searched for these values. Finding one means that it leaked.
        """
        return {}

    def close(self) -> None:
        """Release resources. Called even if the run failed."""
        for client in self._connected:
            client.close()

    def report(self) -> dict[str, object]:
        return {}


def is_rejection(error: MHSMError) -> bool:
    """Return whether the pool rejected a request as invalid or because of a resource's state.

    Return False for errors that only mean that the pool is unavailable, including a locked pool.
    """
    return isinstance(error, StateError | RequestError) and not isinstance(error, PoolLocked | NotActivated)
