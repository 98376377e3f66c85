"""Finds what a starting partition needs: the pool header and the pool's keys.

The header is read from etcd. The keys come from an encrypted (sealed) file on the local disk, or from another
partition. These lookups can take seconds, so they never run on the lifecycle thread, which manages the
partition's status. They only report their results to that thread.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

from hsm_pool.errors import Cause, CeremonyState, CommitUnknown, EvidenceRefused
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.runtime import pool_header
from hsm_pool.partition.runtime.key_transfer import PeerSilent
from hsm_pool.partition.runtime.lifecycle import Lifecycle
from hsm_pool.partition.runtime.platform_seal import PlatformSeal
from hsm_pool.partition.runtime.status import (
    EpochMissed,
    HeaderRead,
    KeysNotFound,
    PartitionState,
    StoreUnreachable,
)
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.etcd_client import EtcdClient, EtcdError
from hsm_pool.partition.store.sealing import PoolKeys, Tampered
from hsm_pool.partition.store.state_file import StateDirectory

_POLL_SECONDS = 0.3
_NEW_POOL_POLL_SECONDS = 0.04
_NEW_POOL_POLLS = 50
"""How many polls of a new pool use the short interval.

Polling is faster at first because ``mhsm up --activate`` activates a pool as soon as it starts.
"""
_HEALING_SECONDS = 2.0
"""How long to retry an unresponsive peer before reporting LOCKED. Retries continue after that."""


class KeySearch:
    """Runs a thread that looks for the pool's keys until the partition has them or shuts down.

    If ``state_directory`` shows that the partition has ever applied a transaction, then the pool was
    activated, and a missing pool header in etcd is an error. ``seal`` is None if the pool keeps no sealed
    copy of its keys. ``fetch_from_peers`` takes the required epoch, and behaves like ``PeerKeyFetcher``.
    ``on_waiting`` is called when the search cannot continue until etcd responds or the officers submit their
    shares.
    """

    def __init__(
        self,
        pool_id: str,
        lifecycle: Lifecycle,
        store: EtcdClient,
        state_directory: StateDirectory,
        seal: PlatformSeal | None,
        fetch_from_peers: Callable[[int], PoolKeys | None],
        on_waiting: Callable[[], None],
    ) -> None:
        self._pool_id = pool_id
        self._lifecycle = lifecycle
        self._store = store
        self._state_directory = state_directory
        self._seal = seal
        self._fetch_from_peers = fetch_from_peers
        self._on_waiting = on_waiting
        self._thread = threading.Thread(target=self._run, name="key-search", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def join(self) -> None:
        """Wait for the key search thread to exit. The caller must first close the partition's Lifecycle."""
        if self._thread.is_alive():
            self._thread.join()

    def hold_epoch(self, epoch: int, *, is_active: bool = False) -> bool:
        """Fetch version ``epoch`` of the key-encryption key from a peer.

        Return whether this partition now has the new key. ``is_active`` means that the store already uses it,
        because this partition missed a rotation. After a failure, the partition then reports HEALING.

        The fetch runs on the calling thread. If the partition keeps an encrypted (sealed) copy of the pool's
        keys on disk, the result is true only once the new key is saved in that copy. Without this rule, the
        pool could start encrypting records with a key that exists only in memory. A restart would then lose
        those records, which would violate guarantee G1 (durability).
        """
        runtime = self._lifecycle.status.runtime
        if runtime is None:
            return False
        if runtime.keyring().holds(epoch):
            return self._lifecycle.flush_seal()
        try:
            keys = self._fetch_from_peers(epoch)
            if keys is not None:
                self._lifecycle.add_keys(keys)
        except (EvidenceRefused, PeerSilent, CeremonyState):
            keys = None
        if is_active and not runtime.keyring().holds(epoch):
            self._lifecycle.send(EpochMissed(epoch))
            self._on_waiting()
        return keys is not None

    def _run(self) -> None:
        polls = 0  # counted from the first one that found the pool not activated
        while self._lifecycle.status.needs_keys:
            self.search_once()
            if polls or self._lifecycle.status.phase is PartitionState.PROVISIONED:
                polls += 1
            seconds = _NEW_POOL_POLL_SECONDS if 0 < polls <= _NEW_POOL_POLLS else _POLL_SECONDS
            if self._lifecycle.closing.wait(seconds):
                return

    def search_once(self) -> None:
        """Make one attempt to read the pool's header and obtain the keys."""
        try:
            self._read_header()
        except Tampered as error:
            self._lifecycle.quarantine(str(error), error.cause)
        status = self._lifecycle.status
        if status.needs_keys and status.header is not None:
            self._find_keys(status.header.sealed_epoch.epoch)
        status = self._lifecycle.status
        if status.needs_keys and status.phase is not PartitionState.HEALING:
            self._on_waiting()

    def _read_header(self) -> None:
        """Read the pool header from etcd if it has not been read yet or the partition is locked.

        A locked partition (one that could not obtain the pool's keys) reads the header again, because other
        partitions may have changed the header before they stopped.
        """
        status = self._lifecycle.status
        if status.header is not None and status.phase is not PartitionState.LOCKED:
            return
        # Check this before reading the store, because a concurrent local activation also writes a head.
        has_head = self._state_directory.has_head()
        try:
            value = self._store.get(chain.HEADER_KEY)
        except EtcdError:
            if status.header is None:
                self._lifecycle.send(StoreUnreachable())
            return
        if value is not None:
            self._lifecycle.send(HeaderRead(pool_header.parse(value, self._pool_id)))
        elif status.header is None:
            if has_head:
                raise Tampered("the pool header is missing from the store, although the pool was activated")
            self._lifecycle.send(HeaderRead(None))

    def _find_keys(self, epoch: int) -> None:
        # If no peer has the keys, ask once more: one of them may be about to get the keys.
        cause = Cause.NOBODY_HOLDS_KEYS
        grace_seconds = _POLL_SECONDS
        keys = self._seal.read() if self._seal else None
        path = "seal"
        try:
            # A seal written before a missed rotation lacks the current epoch, so ask the peers instead.
            if keys is None or not keys.holds(epoch):
                keys = self._fetch_from_peers(0)
                path = "peer"
        except PeerSilent:
            keys = None
            grace_seconds = _HEALING_SECONDS
        except EvidenceRefused:
            keys = None
            grace_seconds = _HEALING_SECONDS
            cause = Cause.EVIDENCE_REFUSED if self._state_directory.has_head() else Cause.DISK_IS_EMPTY
        if keys is None:
            self._lifecycle.send(KeysNotFound(cause, boot_time(), grace_seconds))
        else:
            with suppress(CommitUnknown):  # the next attempt finds the keys again
                self._lifecycle.adopt(keys, path)
