"""Starts, locks, loses and recovers an attended pool, for the demo and the rehearsal."""

from __future__ import annotations

import shutil
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from hsm_pool.client.connection import NoConnection, load_connection
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.process_control.process_facts import signal_own
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.tools.harness.operator_command import down, mhsm
from mhsm.enclave.v1 import enclave_pb2

T = TypeVar("T")
_WAIT_SECONDS = 120.0
_POLL_SECONDS = 0.02
_SERVING = enclave_pb2.PARTITION_STATE_SERVING
_LOCKED = enclave_pb2.PARTITION_STATE_LOCKED


@dataclass(frozen=True, slots=True)
class Domain:
    """A security-domain file, and the certificate and key files of its three officers. Any two open it."""

    file: Path
    officers: Sequence[Mapping[str, str]]

    @staticmethod
    def with_new_officers(directory: Path) -> Domain:
        """Generate the officers' keys. :meth:`AttendedPool.activate` writes the file."""
        created = mhsm("officers", "create", "--output-dir", str(directory / "officers"))
        return Domain(directory / "security-domain.json", created["officers"])


class AttendedPool:
    """Runs an operator's commands on the pool in ``data``, and writes attempt files beside that directory.

    ``say`` receives the progress of ceremonies. The methods raise RuntimeError if a step fails.
    """

    def __init__(self, data: Path, say: Callable[[str], None] = lambda _: None) -> None:
        self.data = data
        self._say = say
        self._first_process_ids: list[int] = []

    def mhsm(self, *arguments: str) -> dict[str, Any]:
        return mhsm(*arguments, "--data-dir", str(self.data))

    def start(self, *options: str) -> None:
        self.mhsm("up", "--ignore-env", "--attended", *options)
        self._first_process_ids = self._process_ids()

    def stop(self) -> None:
        """Stop the pool if it exists, and check that none of its processes is left."""
        process_ids = {*self._first_process_ids, *self._process_ids()}
        self._first_process_ids = []
        down(self.data)
        if left := sorted(filter(is_running, process_ids)):
            raise RuntimeError(f"the pool was stopped, but these processes are still running: {left}")

    def destroy(self) -> None:
        self.stop()
        shutil.rmtree(self.data)

    def activate(self, domain: Domain) -> None:
        attempt = self.data.with_name("activation.json")
        files = ("--output", str(domain.file), "--attempt-output", str(attempt))
        certificates = [f"--officer={officer['certificate_file']}" for officer in domain.officers]
        self.mhsm("security-domain", "download", "--required", "2", *files, *certificates)
        self._submit_shares(domain.officers, domain.file, attempt)

    def lock(self) -> None:
        """Kill all partitions at once, since a survivor would pass the keys to the others."""
        for index in range(PARTITIONS):
            self.kill(index, "partition")
        wait_for(lambda: self._all_in(_LOCKED), "a locked pool")

    def unlock(self, domain: Domain) -> None:
        attempt = self.data.with_name("unlock.json")
        self.mhsm("security-domain", "init-recovery", "--output", str(attempt))
        self._submit_shares(domain.officers[1:], domain.file, attempt)

    def upload(self, domain: Domain) -> None:
        """Bring a lost pool's security domain into this new pool."""
        attempt = self.data.with_name("recovery.json")
        files = ("--security-domain", str(domain.file), "--attempt-output", str(attempt))
        self.mhsm("security-domain", "upload", *files)
        self._submit_shares(domain.officers[::2], domain.file, attempt)

    def back_up(self, backup: Path) -> None:
        self.mhsm("backup", "create", "--output", str(backup))

    def restore(self, backup: Path) -> None:
        self.mhsm("backup", "restore", "--yes", "--from", str(backup))

    def kill(self, index: int, what: str) -> None:
        process_id = load_connection(self.data).partitions[index].process_ids[what]
        if not process_id or not signal_own(process_id, signal.SIGKILL, self.data):
            raise RuntimeError(f"cannot kill the {what} process of node {index}: it is not running")

    def status(self, index: int) -> Any:
        """Return a partition's status, or None if it does not respond."""
        try:
            with Pool.connect(self.data, "administrator", partition=index, timeout_seconds=1.0) as pool:
                return pool.partition_status(index)
        except MHSMError:
            return None

    def _submit_shares(self, officers: Sequence[Mapping[str, str]], file: Path, attempt: Path) -> None:
        files = ("--attempt", str(attempt), "--security-domain", str(file))
        for officer in officers:
            key = ("--officer-key", officer["key_file"])
            progress = self.mhsm("security-domain", "submit-share", "--yes", *files, *key)
            self._say(f"an officer submitted a share: {progress['accepted']} of {progress['required']}")
        wait_for(lambda: self._all_in(_SERVING), "three serving partitions")

    def _all_in(self, state: int) -> bool:
        return all(
            status and status.state == state and (status.fresh or state != _SERVING)
            for status in map(self.status, range(PARTITIONS))
        )

    def _process_ids(self) -> list[int]:
        try:
            connection = load_connection(self.data)
        except NoConnection:
            return []
        ids = [connection.supervisor_process_id, connection.fabric_controller["process_id"]]
        for entry in connection.partitions:
            ids.extend(entry.process_ids.values())
        return [process_id for process_id in ids if process_id]


def wait_for(condition: Callable[[], T], what: str) -> T:
    """Return the first true value of ``condition``, or raise RuntimeError after two minutes."""
    deadline = time.monotonic() + _WAIT_SECONDS
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out after {_WAIT_SECONDS:.0f} s waiting for {what}")
        time.sleep(_POLL_SECONDS)
    return value
