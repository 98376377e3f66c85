"""Decides whether a node's etcd member may start, given that its disk may be empty or an older copy.

A member that runs under its old ID without its newest data has forgotten its Raft votes and the writes that
it acknowledged. Together with a lagging member, it could form a majority that rolls those writes back, which
would break durability (guarantee G1). A restored disk looks intact or new, so the evidence comes from the
other nodes:

- A member without data starts if the pool has no data either, or if a live majority confirms that the
  member's ID was never used.
- On three machines, each disk has a counter, which the other partitions store. A member with data starts once
  they were asked, at least one has responded, and none knows a higher counter.

See "Lost disks" in docs/development/store.md.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from hsm_pool.common import logs
from hsm_pool.common.atomic_write import write_atomically
from hsm_pool.common.disk_reports import DiskReport, DiskVersion, PeerView
from hsm_pool.common.settings import NodeSettings
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.etcd import store_member
from hsm_pool.node.etcd.membership import Membership

_log = logs.ProblemLogger()
_FILE = "store-member.json"


@dataclass(frozen=True, slots=True)
class _Record:
    """The content of the file. It exists once the member of ``admission`` is known to have had data."""

    admission: int
    counter: int = 0
    rejected: bool = False
    newest_partition: int | None = None


def _read(settings: NodeSettings) -> _Record | None:
    try:
        record = _Record(**json.loads(Path(settings.data_directory, _FILE).read_bytes()))
        version = DiskVersion.parse((record.admission, record.counter))
    except (FileNotFoundError, ValueError, TypeError):
        return None
    newest = next((index for index in range(PARTITIONS) if index == record.newest_partition), None)
    return _Record(*version, bool(record.rejected), newest)


def noted_admission(settings: NodeSettings) -> int | None:
    """Return the last replacement whose member created a log, or None if the record is missing or damaged."""
    record = _read(settings)
    return record.admission if record else None


class StoreDisk:
    """Tracks whether a node's etcd member still has its data. Thread-safe.

    ``admission`` identifies the partition replacement that created this member, or is 0 for the original
    member. Each replacement creates a member with a new ID.
    """

    def __init__(self, settings: NodeSettings, admission: int) -> None:
        self._settings = settings
        self._node = Path(settings.data_directory)
        self._lock = threading.RLock()
        self._has_own_machine = store_member.has_own_machine(settings)
        self._used_admission = 0
        self._pool_has_data = False
        self._begin(admission, self._load(admission))
        if not self._has_own_machine:
            nodes = (self._node.with_name(str(index)) for index in range(PARTITIONS))
            self._pool_has_data = any(map(_head_time, nodes))
            self._allowed = self._record is not None or self._is_new_pool() or settings.store_member is None

    def _load(self, admission: int) -> _Record | None:
        record = _read(self._settings)
        if record and record.admission == admission:
            return record
        has_log = self._settings.store_member is not None and store_member.has_joined(self._settings)
        if record is None and (has_log or (self._node / _FILE).exists()):
            # The counter is unknown. No peer can know a higher one, because it counts more slowly than this.
            return self._write(_Record(admission, time.time_ns() // 1_000_000))
        if has_log:  # the last agent stopped just after the new member had started
            return self._write(_Record(admission, 1))
        return None

    def _begin(self, admission: int, record: _Record | None) -> None:
        self._admission = admission
        self._record = record
        self._first_version = self._version
        self._compared: set[int] = set()
        """The peers that know no newer version than the one with which the disk was opened."""
        self._allowed = False
        self._log_is_missing = False
        self._lacks_consent = False
        self._counted_head: int | None = None

    def _is_new_pool(self) -> bool:
        return self._admission == 0 and not self._pool_has_data and not self._has_used_identity()

    @property
    def admission(self) -> int:
        return self._admission

    @property
    def allowed(self) -> bool:
        """Whether the member no longer waits for the other nodes."""
        return self._allowed

    @property
    def _version(self) -> DiskVersion:
        return DiskVersion(self._admission, self._record.counter if self._record else 0)

    @property
    def rejected(self) -> bool:
        """Whether the other nodes have proved that the disk lacks data. A running member must be stopped."""
        with self._lock:
            return self._record is not None and self._record.rejected

    @property
    def lost(self) -> bool:
        """Whether the member stays down until the other two nodes admit it."""
        with self._lock:
            return self.rejected or self._log_is_missing or self._lacks_consent

    @property
    def joining(self) -> bool:
        """Whether the etcd member is joining a running cluster and has not obtained its member ID yet."""
        with self._lock:
            return self._admission > 0 and self._record is None and self._settings.store_member is not None

    @property
    def creating_log(self) -> bool:
        with self._lock:
            return self._allowed and self._record is None and self._settings.store_member is not None

    @property
    def needs_consent(self) -> bool:
        with self._lock:
            return not self._allowed and self._record is None

    def admit(self, number: int) -> None:
        """Start tracking the new, empty member of replacement ``number``, to which a majority consented."""
        with self._lock:
            self._begin(number, None)
            self._allowed = True
            self._used_admission = 0

    def skip_admission(self, number: int) -> None:
        """Record that the member of replacement ``number`` has already run, on a disk other than this one."""
        with self._lock:
            self._used_admission = number

    def poll(self) -> bool:
        """If the member has just created its write-ahead log, record that fact and return True."""
        with self._lock:
            if not self.creating_log or not store_member.has_joined(self._settings):
                return False
            self._record = self._write(_Record(self._admission, 1))
            return True

    def may_start(self) -> bool:
        """Call this after the member's data directory has been prepared."""
        with self._lock:
            had_log = self._record is not None or self._has_used_identity()
            missing = had_log and not store_member.has_joined(self._settings)
            if missing and not self._log_is_missing:
                _log.error("the store member's disk is lost; it does not start without its data")
            self._log_is_missing = missing
            return self._allowed and not self.lost

    def _has_used_identity(self) -> bool:
        return self._admission == 0 and (self._node / store_member.USED_MARKER).exists()

    def count_change(self) -> None:
        """Increment the disk's counter after the agent's start, and if the partition has applied a write."""
        with self._lock:
            if not self._has_own_machine or not self._allowed or self._record is None or self.lost:
                return
            head = _head_time(self._node)
            if head == self._counted_head:
                return
            with suppress(OSError):  # a full disk must not stop the node
                self._record = self._write(replace(self._record, counter=self._record.counter + 1))
                self._counted_head = head

    def awaits(self, peer: int) -> bool:
        """Return whether the peer's response is needed even if the disk has not changed."""
        with self._lock:
            return self._has_own_machine and (not self._allowed or peer not in self._compared)

    def report_for(self, peer: int) -> DiskReport:
        with self._lock:
            version = self._version
            if not self._has_own_machine:
                version = DiskVersion()  # all nodes share one disk
            elif peer not in self._compared:
                version = self._first_version  # later increments could hide that the disk is an older copy
            used = max(self._used_admission, self._admission if self.lost else 0)
            newest = self._record.newest_partition if self._record else None
            return DiskReport(version, self.lost, used, newest)

    def observe_peers(self, sent: Mapping[int, DiskReport], views: Mapping[int, PeerView]) -> None:
        """Process one round of reports. ``views`` omits the partitions that did not respond."""
        with self._lock:
            if not self._has_own_machine or not views or self.rejected:
                return
            if any(report.version.admission != self._admission for report in sent.values()):
                return  # the node was replaced during the round
            for peer, view in views.items():
                if view.version is None:
                    continue
                if view.version > sent[peer].version:
                    # If the member has already voted, the store may now lack writes that this peer has.
                    self._reject(peer if self._allowed and not self.lost else None)
                    return
                self._compared.add(peer)
            if any(view.has_data for view in views.values()):
                self._pool_has_data = True
            if self._record or self._is_new_pool():
                self._allowed = True

    def observe_membership(self, admission: int, membership: Membership) -> None:
        """Process the result of a query that began while ``admission`` was the node's latest."""
        with self._lock:
            if admission != self._admission or not self.needs_consent:
                return
            unused = Membership.ADDED if admission else Membership.INITIAL
            self._lacks_consent = False
            if membership is unused:
                self._allowed = True
            elif membership is Membership.NO_MAJORITY:
                self._lacks_consent = admission == 0 and self._pool_has_data
            else:
                self._reject(None)

    def _reject(self, newest_partition: int | None) -> None:
        _log.error("the store member's disk is empty or an older copy; the partition must be replaced")
        self._record = _Record(*self._version, rejected=True, newest_partition=newest_partition)
        with suppress(OSError):  # the next agent asks again
            self._write(self._record)

    def _write(self, record: _Record) -> _Record:
        write_atomically(self._node / _FILE, json.dumps(asdict(record)).encode())
        return record


def _head_time(node: Path) -> int:
    """Return when a node's partition last saved its position in the hash chain, or 0 if it never has."""
    try:
        head = (node / "partition" / "head").stat()
    except OSError:
        return 0
    return head.st_ctime_ns if head.st_size else 0
