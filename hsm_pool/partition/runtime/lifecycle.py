"""Runs the lifecycle thread, the only thread that changes a partition's status, keyring and key file.

Other threads read the current status without a lock, and request changes through a bounded queue. The
lifecycle thread never waits for the store, a peer or another thread's result, so its callers cannot deadlock
with it.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, replace

import structlog

from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.errors import CeremonyState, CommitUnknown
from hsm_pool.partition.runtime import pool_header
from hsm_pool.partition.runtime.platform_seal import PlatformSeal
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.runtime.status import (
    Event,
    HeaderApplied,
    PartitionState,
    Quarantined,
    RuntimeCreated,
    Status,
    transition,
)
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1.record_pb2 import PoolHeader

_log = structlog.get_logger()
_QUEUE_MAX = 32
_WAIT_SECONDS = 10.0
"""How long a caller waits for the thread. Only a stalled disk makes it take that long."""
_SEAL_RETRY_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class _Adopt:
    keys: PoolKeys
    recovery_path: str
    header: PoolHeader | None


@dataclass(frozen=True, slots=True)
class _AddKeys:
    keys: PoolKeys


@dataclass(frozen=True, slots=True)
class _RetrySeal:
    pass


_Message = Event | _Adopt | _AddKeys | _RetrySeal


@dataclass(slots=True)
class _Request:
    message: _Message
    handled: bool = False


class Lifecycle:
    """Runs the lifecycle thread. Thread-safe, but a caller must not hold the replica's lock.

    ``seal`` is None if the pool keeps no sealed copy of its keys. ``create_runtime`` receives the keys and
    the name of their source, and creates the components that serve requests without starting them.
    """

    def __init__(
        self, index: int, seal: PlatformSeal | None, create_runtime: Callable[[PoolKeys, str], Serving]
    ) -> None:
        self._index = index
        self._seal = seal
        self._create_runtime = create_runtime
        self._status = Status()
        self._quarantine: Quarantined | None = None
        """The quarantine, if any. Any thread may set it, but only once.

        The ``status`` property applies it on every read, so it takes effect even while the lifecycle thread
        is busy.
        """
        self._queue: deque[_Request] = deque()
        self._changed = threading.Condition()
        """Guards the queue. Notified when a request is queued or handled."""
        self.closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="lifecycle", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        """Shut down the lifecycle thread, and then the components that serve clients.

        Messages that are already queued for the thread are handled first. New ones are rejected.
        """
        with self._changed:
            self.closing.set()
            self._changed.notify_all()
        if self._thread.is_alive():
            self._thread.join()
        if self._status.runtime:
            self._status.runtime.close()

    @property
    def status(self) -> Status:
        """The partition's current status.

        It can change between two reads, so read it once and base a decision on that one value.
        """
        status, quarantine = self._status, self._quarantine
        return status if quarantine is None else transition(status, quarantine)

    def send(self, message: _Message) -> bool:
        """Send a message to the lifecycle thread, and wait until that thread has handled it.

        Return False if the queue is full or closed, or on timeout. After a timeout, the message stays in the
        queue and is handled later.
        """
        request = _Request(message)
        with self._changed:
            if isinstance(message, HeaderApplied):
                # The follower does not resend a header, so the newest one always gets a slot.
                self._queue = deque(old for old in self._queue if not isinstance(old.message, HeaderApplied))
            elif len(self._queue) >= _QUEUE_MAX:
                return False
            if self.closing.is_set():
                return False
            self._queue.append(request)
            self._changed.notify_all()
            return self._changed.wait_for(lambda: request.handled, _WAIT_SECONDS)

    def quarantine(self, reason: str, cause: FaultCause = FaultCause.TAMPERED) -> None:
        """Make the partition stop serving for the rest of the process's life, for example after tampering.

        This returns at once, without waiting for the lifecycle thread to update the status.
        """
        with self._changed:
            self._quarantine = self._quarantine or Quarantined(reason, cause)
            self._changed.notify_all()
        if runtime := self._status.runtime:
            runtime.replica.lease.stop()

    def adopt(self, keys: PoolKeys, recovery_path: str, header: PoolHeader | None = None) -> None:
        """Start serving with the pool's keys, unless the partition already has them or is quarantined.

        ``recovery_path`` names the source of the keys, such as "activation". ``header`` is the one that this
        partition has just committed, if it activated the pool.

        Raises:
            CommitUnknown: The lifecycle thread did not respond in time. Check the partition's status to find
                out whether it has loaded the keys.
        """
        if not self.send(_Adopt(keys, recovery_path, header)):
            raise CommitUnknown(f"partition {self._index} did not load the pool's keys in time")

    def add_keys(self, keys: PoolKeys) -> None:
        """Add new keys to the partition's keyring and to the encrypted copy of the keyring on disk.

        The partition must already have the pool's keys.

        Raises:
            CeremonyState: The keys could not be saved to disk. The caller must not start using them, because
                they would be lost in a restart (guarantee G1, durability).
        """
        if not self.send(_AddKeys(keys)):
            raise CeremonyState(
                f"partition {self._index} did not store the new key in time; "
                "start again from the beginning of the ceremony or key rotation"
            )
        if failure := self._status.seal_failure:
            raise CeremonyState(
                f"partition {self._index} cannot write its platform seal (the encrypted key file): "
                f"{failure}; free disk space and start again "
                "from the beginning of the ceremony or key rotation"
            )

    def flush_seal(self) -> bool:
        """Retry writing the encrypted copy of the keyring to disk, if the last write failed.

        Return whether the file now has every key that the keyring had before this call.
        """
        return self.send(_RetrySeal()) and not self._status.seal_failure

    def await_keys(self, seconds: float) -> None:
        """Wait until the partition has the pool's keys, is locked, or the time is up."""

        def is_decided() -> bool:
            status = self.status
            return not status.needs_keys or status.phase is PartitionState.LOCKED

        with self._changed:
            self._changed.wait_for(is_decided, seconds)

    def await_header(self) -> None:
        """Wait until the partition's status shows the latest pool header that the replica has applied.

        The status is updated asynchronously: the thread that watches etcd passes each new header to the
        lifecycle thread. A commit that changes the header, on this or another partition, can therefore return
        before the status shows the change.

        Raises:
            CommitUnknown: The status did not show the header in time.
        """

        def is_current() -> bool:
            status = self.status
            serving = status.holding_keys()
            if serving is None or status.header is None:
                return True
            applied = serving.replica.snapshot.state.pool().header_digest  # empty until the replica is loaded
            return not applied or applied == pool_header.digest(status.header)

        with self._changed:
            if not self._changed.wait_for(is_current, _WAIT_SECONDS):
                raise CommitUnknown(f"partition {self._index} did not load the pool's new header in time")

    # -- the lifecycle thread ------------------------------------------------------------

    def _run(self) -> None:
        while request := self._next_request():
            self._handle(request.message)
            with self._changed:
                request.handled = True
                self._changed.notify_all()

    def _next_request(self) -> _Request | None:
        """Wait for the next request and return it, or return None once the lifecycle is closed.

        If the last write of the key file failed and no request arrives in time, return a request to retry
        that write.
        """
        with self._changed:
            timeout = _SEAL_RETRY_SECONDS if self._status.seal_failure else None
            self._changed.wait_for(lambda: self._queue or self.closing.is_set(), timeout)
            if self._queue:
                return self._queue.popleft()
            return None if self.closing.is_set() else _Request(_RetrySeal())

    def _handle(self, message: _Message) -> None:
        match message:
            case _Adopt():
                if self.status.needs_keys:
                    self._start_runtime(message)
            case _AddKeys(keys):
                self._add_keys(keys)
            case _RetrySeal():
                if self._status.seal_failure:
                    self._reseal()
            case _:
                self._publish(transition(self._status, message))

    def _start_runtime(self, adopt: _Adopt) -> None:
        failure = "" if adopt.recovery_path == "seal" else self._write_seal(adopt.keys)
        runtime = self._create_runtime(adopt.keys, adopt.recovery_path)
        status = transition(self._status, RuntimeCreated(runtime, adopt.recovery_path, adopt.header))
        # Publish before starting, so that a quarantine by one of the runtime's threads finds the replica.
        self._publish(replace(status, seal_failure=failure))
        if self._quarantine:
            runtime.replica.lease.stop()
        runtime.start()
        _log.info("serving", recovery_path=adopt.recovery_path)

    def _add_keys(self, keys: PoolKeys) -> None:
        runtime = self._status.runtime
        assert runtime is not None
        header = self._status.header
        active_generation = 0
        # A keyring without the header's epoch may still have an abandoned proposal's backup key.
        if header is not None and runtime.keyring().holds(header.sealed_epoch.epoch):
            active_generation = header.generation
        runtime.replica.add_keys(keys, active_generation)
        self._reseal()

    def _reseal(self) -> None:
        assert self._status.runtime is not None
        failure = self._write_seal(self._status.runtime.keyring())
        self._publish(replace(self._status, seal_failure=failure))

    def _write_seal(self, keys: PoolKeys) -> str:
        failure = self._seal.write(keys) if self._seal else ""
        if failure and not self._status.seal_failure:
            _log.error("the platform seal cannot be written", reason=failure)
        return failure

    def _publish(self, status: Status) -> None:
        if status.phase is not self._status.phase:
            _log.info("state", state=status.phase.name, reason=status.detail)
        self._status = status
