"""A workload of sign, create and delete calls that records which were acknowledged.

Every operation has one of three outcomes: it was acknowledged, it was rejected and changed nothing, or its
outcome is unknown. Afterwards, the record of acknowledged writes is compared with the pool's contents. A
missing write violates the durability guarantee (G1).
"""

from __future__ import annotations

import hashlib
import random
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from pathlib import Path

from hsm_pool.client.pool import Pool
from hsm_pool.errors import DeletedKeyNotFound, KeyNotFound, KeySoftDeleted, MHSMError
from mhsm.keys.v1 import keys_pb2

_SIGNERS = 2
_WRITERS = 2


class KeyState(Enum):
    ACTIVE = "active"
    DELETED = "deleted"
    UNKNOWN = "unknown"


@dataclass(slots=True)
class Ledger:
    """The acknowledged state of each key, by key ID. Thread-safe."""

    states: dict[str, tuple[KeyState, bytes]] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def note(self, key_id: str, state: KeyState, public_key_der: bytes = b"") -> None:
        """Record a key's latest acknowledged state. For a new key, also record its public key."""
        with self.lock:
            self.states[key_id] = (state, public_key_der or self.states.get(key_id, (state, b""))[1])

    def known(self) -> dict[str, tuple[KeyState, bytes]]:
        """Return the keys that can be compared, which are those whose last write has a known outcome."""
        with self.lock:
            return {
                key_id: entry for key_id, entry in self.states.items() if entry[0] is not KeyState.UNKNOWN
            }

    def lost(self, pool: Pool) -> list[str]:
        """Return the ids of keys whose state in the pool differs from the acknowledged state.

        Raises:
            RuntimeError: There is no key to compare.
        """
        known = self.known()
        if not known:
            raise RuntimeError("lost writes were not checked: no key has an acknowledged state")
        return [key_id for key_id, entry in sorted(known.items()) if _read_key(pool, key_id) != entry]


def _read_key(pool: Pool, key_id: str) -> tuple[KeyState | None, bytes]:
    try:
        return KeyState.ACTIVE, pool.get_key(f"keys/{key_id}").public_key_der
    except KeySoftDeleted:
        pass
    except KeyNotFound:
        return None, b""
    try:
        return KeyState.DELETED, pool.get_deleted_key(f"keys/{key_id}").key.public_key_der
    except DeletedKeyNotFound:
        return None, b""


@dataclass(slots=True)
class Tally:
    """Counts how many operations were acknowledged, were rejected, or had an unknown outcome.

    It also measures the longest interval without a successful operation since :meth:`mark` was last called.
    """

    acknowledged: int = 0
    refused: int = 0
    unknown: int = 0
    gap_seconds: float = 0.0
    last_success: float = field(default_factory=time.monotonic)
    errors: dict[str, int] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def mark(self) -> None:
        """Restart the measurement of the longest time without a successful operation."""
        with self.lock:
            self.gap_seconds, self.last_success = 0.0, time.monotonic()

    def success(self) -> None:
        with self.lock:
            now = time.monotonic()
            self.gap_seconds = max(self.gap_seconds, now - self.last_success)
            self.last_success = now
            self.acknowledged += 1

    def failure(self, error: MHSMError) -> None:
        with self.lock:
            if error.definite:
                self.refused += 1
            else:
                self.unknown += 1
            name = type(error).__name__
            self.errors[name] = self.errors.get(name, 0) + 1

    def gap_ms(self) -> int:
        """Return the longest interval without a success, including the time since the latest one."""
        with self.lock:
            return round(max(self.gap_seconds, time.monotonic() - self.last_success) * 1000)


class Workload:
    """Background threads that sign data, create keys and delete keys, from :meth:`start` to :meth:`stop`."""

    def __init__(self, data_directory: Path, signing_key: str, seed: int) -> None:
        self.crypto = Tally()
        self.writes = Tally()
        self.ledger = Ledger()
        self.pause_seconds = 0.0
        """How long each thread waits between operations. It may be changed while they run."""
        self._data_directory = data_directory
        self._signing_key = signing_key
        self._stop = threading.Event()
        self.writes_in_flight = 0
        self._in_flight_lock = threading.Lock()
        self._threads = [
            threading.Thread(target=self._sign, args=(seed + n,), name=f"signer-{n}") for n in range(_SIGNERS)
        ] + [
            threading.Thread(target=self._write, args=(seed + 1_000 + n, n), name=f"writer-{n}")
            for n in range(_WRITERS)
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _attempt(self, tally: Tally, operation: Callable[[], object]) -> bool | None:
        """Run an operation and count its outcome.

        Return True if it was acknowledged, False if it definitely failed, or None if its outcome is unknown.
        """
        try:
            operation()
        except MHSMError as error:
            tally.failure(error)
            return False if error.definite else None
        tally.success()
        return True

    def _sign(self, seed: int) -> None:
        generator = random.Random(seed)  # noqa: S311 - not used for secrets
        with Pool.connect(self._data_directory) as pool:
            while not self._stop.wait(self.pause_seconds):
                digest = hashlib.sha256(generator.randbytes(16)).digest()
                self._attempt(self.crypto, partial(pool.sign, self._signing_key, "ES256", digest))

    def _write(self, seed: int, number: int) -> None:
        generator = random.Random(seed)  # noqa: S311 - not used for secrets
        alive: list[str] = []
        created = 0
        with Pool.connect(self._data_directory) as pool:
            while not self._stop.wait(self.pause_seconds):
                with self._in_flight_lock:
                    self.writes_in_flight += 1
                try:
                    if alive and generator.random() < 0.4:
                        self._delete(pool, alive.pop(generator.randrange(len(alive))))
                    else:
                        key_id = f"load-{seed}-{number}-{created}"
                        created += 1
                        if self._create(pool, key_id):
                            alive.append(key_id)
                finally:
                    with self._in_flight_lock:
                        self.writes_in_flight -= 1

    def _create(self, pool: Pool, key_id: str) -> bool:
        new_keys: list[keys_pb2.Key] = []
        outcome = self._attempt(
            self.writes,
            lambda: new_keys.append(
                pool.create_key(
                    key_id, key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256, must_not_exist=True
                )
            ),
        )
        if outcome:
            self.ledger.note(key_id, KeyState.ACTIVE, new_keys[0].public_key_der)
        elif outcome is None:
            self.ledger.note(key_id, KeyState.UNKNOWN)
        return bool(outcome)

    def _delete(self, pool: Pool, key_id: str) -> None:
        outcome = self._attempt(self.writes, lambda: pool.delete_key(f"keys/{key_id}"))
        if outcome:
            self.ledger.note(key_id, KeyState.DELETED)
        elif outcome is None:
            self.ledger.note(key_id, KeyState.UNKNOWN)
