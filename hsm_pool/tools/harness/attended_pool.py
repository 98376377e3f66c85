"""Starts, locks, loses and recovers an attended pool, for the demo and the rehearsal."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from hsm_pool.client.connection import NoConnection
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.tools.harness.local_pool import PARTITIONS, LocalPool
from hsm_pool.tools.harness.operator_command import mhsm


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


class AttendedPool(LocalPool):
    """Adds the officers' ceremonies. Their attempt files are written beside the security domain.

    ``say`` receives the progress of ceremonies. The methods raise RuntimeError if a step fails.
    """

    def __init__(self, directory: Path, say: Callable[[str], None] = lambda _: None) -> None:
        super().__init__(directory)
        self._say = say
        self._first_process_ids: list[int] = []

    def start(self, *options: str) -> None:
        self.mhsm("up", "--ignore-env", "--attended", *options)
        self._first_process_ids = self.processes()

    def stop(self) -> None:
        """Stop the pool if it exists, and check that none of its processes is left."""
        process_ids = set(self._first_process_ids)
        with suppress(NoConnection):
            process_ids.update(self.processes())
        self._first_process_ids = []
        self.down()
        if left := sorted(filter(is_running, process_ids)):
            raise RuntimeError(f"the pool was stopped, but these processes are still running: {left}")

    def destroy(self) -> None:
        self.stop()
        shutil.rmtree(self.directory)

    def activate(self, domain: Domain) -> None:
        attempt = domain.file.with_name("activation.json")
        files = ("--output", str(domain.file), "--attempt-output", str(attempt))
        certificates = [f"--officer={officer['certificate_file']}" for officer in domain.officers]
        self.mhsm("security-domain", "download", "--required", "2", *files, *certificates)
        self._submit_shares(domain.officers, domain.file, attempt)

    def lock(self) -> None:
        """Kill all partitions at once, since a survivor would pass the keys to the others."""
        for index in PARTITIONS:
            self.kill(index, "partition")
        self.wait_for_partitions(lambda: self.has_states(["LOCKED"] * len(PARTITIONS)))

    def unlock(self, domain: Domain) -> None:
        attempt = domain.file.with_name("unlock.json")
        attempt.unlink(missing_ok=True)  # from the previous unlock
        self.mhsm("security-domain", "init-recovery", "--output", str(attempt))
        self._submit_shares(domain.officers[1:], domain.file, attempt)

    def upload(self, domain: Domain) -> None:
        """Bring a lost pool's security domain into this new pool."""
        attempt = domain.file.with_name("recovery.json")
        attempt.unlink(missing_ok=True)  # from the previous recovery
        files = ("--security-domain", str(domain.file), "--attempt-output", str(attempt))
        self.mhsm("security-domain", "upload", *files)
        self._submit_shares(domain.officers[::2], domain.file, attempt)

    def back_up(self, backup: Path) -> None:
        self.mhsm("backup", "create", "--output", str(backup))

    def restore(self, backup: Path) -> None:
        self.mhsm("backup", "restore", "--yes", "--from", str(backup))

    def export_logs(self, export: Path) -> Path:
        self.mhsm("audit", "export", "--output", str(export))
        return export

    def kill(self, index: int, what: str, /) -> None:
        if not self.send_signal(index, what, signal.SIGKILL):
            raise RuntimeError(f"cannot kill the {what} process of node {index}: it is not running")

    def _submit_shares(self, officers: Sequence[Mapping[str, str]], file: Path, attempt: Path) -> None:
        files = ("--attempt", str(attempt), "--security-domain", str(file))
        for officer in officers:
            key = ("--officer-key", officer["key_file"])
            progress = self.mhsm("security-domain", "submit-share", "--yes", *files, *key)
            self._say(f"an officer submitted a share: {progress['accepted']} of {progress['required']}")
        self.wait_for_partitions(self.all_serve)
