"""Prevents an etcd member from starting after it has lost its data.

A member that restarts with its old id but no data has forgotten its Raft votes and the writes that it
acknowledged. Together with a lagging member, it could form a majority that rolls back acknowledged writes,
which would break durability (guarantee G1). etcd detects the loss only if it can reach the other members.

Once the member has created its write-ahead log, the node agent therefore records that fact in a file outside
the member's directory. From then on, the agent starts the member only if the log still exists.
"""

from __future__ import annotations

import json
from pathlib import Path

from hsm_pool.common import logs
from hsm_pool.common.atomic_write import write_atomically
from hsm_pool.common.settings import NodeSettings
from hsm_pool.node.etcd import store_member

_log = logs.ProblemLogger()
_FILE = "store-member.json"


def noted_admission(settings: NodeSettings) -> int | None:
    """Return the last replacement whose member created a log, or None if the record is missing or damaged."""
    try:
        return int(json.loads(Path(settings.data_directory, _FILE).read_bytes())["admission"])
    except (FileNotFoundError, ValueError, LookupError, TypeError):
        return None


class StoreDisk:
    """Tracks whether a node's etcd member still has its data.

    Only the node agent's main loop calls it. ``admission`` identifies the partition replacement that created
    this member, or is 0 for the original member. Each replacement creates a member with a new id.
    """

    def __init__(self, settings: NodeSettings, admission: int) -> None:
        self._settings = settings
        self._admission = admission
        noted = noted_admission(settings)
        self._had_log = noted == admission
        if noted is None and self._path.exists():  # it is damaged, but was written only once there was a log
            self._note_log()
        self.lost = False
        """Whether the member's write-ahead log was missing when the agent last tried to start it. If so, the
        member is not started.
        """

    @property
    def _path(self) -> Path:
        return Path(self._settings.data_directory) / _FILE

    @property
    def joining(self) -> bool:
        """Whether the etcd member is joining a running cluster and has not obtained its member id yet."""
        return self._admission > 0 and not self._had_log

    @property
    def settled(self) -> bool:
        """Whether the etcd member is known to have a write-ahead log. True if the node has no member."""
        return self._had_log or self._settings.store_member is None

    def admit(self, number: int) -> None:
        """Start tracking the new, empty etcd member that the partition replacement ``number`` created."""
        self._admission, self._had_log, self.lost = number, False, False

    def poll(self) -> None:
        """Check whether the etcd member has created its write-ahead log. If so, record that fact on disk."""
        if self._settings.store_member and not self._had_log and store_member.has_joined(self._settings):
            self._note_log()

    def _note_log(self) -> None:
        write_atomically(self._path, json.dumps({"admission": self._admission}).encode())
        self._had_log = True

    def may_start(self) -> bool:
        """Return whether the etcd member may start: False if it once had a write-ahead log and has lost it.

        Call this after the member's data directory has been prepared.
        """
        lost = self._had_log and not store_member.has_joined(self._settings)
        if lost and not self.lost:
            _log.error("the store member's disk is lost; it does not start without its data")
        self.lost = lost
        return not lost
