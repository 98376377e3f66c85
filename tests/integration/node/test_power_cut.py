"""G1, G7: a power cut discards unsynced data, but nothing acknowledged, and the audit log verifies."""

from __future__ import annotations

import glob
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException

import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.common.files.atomic_write import fsync_path
from hsm_pool.errors import MHSMError
from hsm_pool.node.files.damage import find_in_all_pools
from hsm_pool.tools.chaos import own_disk
from hsm_pool.tools.development import development_officers
from mhsm.keys.v1 import keys_pb2
from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import PoolAccess, mhsm, until

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.skipif(bool(own_disk.why_unavailable()), reason=own_disk.why_unavailable()),
]


class Machine:
    """A loop-mounted disk with a pool. The pool runs in the foreground, so it ends with its command."""

    def __init__(self, parent):
        self.disk = own_disk.OwnDisk(parent)
        self.disk.create()
        self.root = self.disk.directory
        self.directory = self.root / "pool"
        self._log = parent / "commands.log"
        self._commands = []

    def begin(self, *arguments):
        command = [sys.executable, "-u", "-m", "hsm_pool.cli", *map(str, arguments)]
        with self._log.open("ab") as log:
            process = subprocess.Popen([*command, f"--data-dir={self.directory}"], stdout=log, stderr=log)
        self._commands.append(process)
        return process

    def run(self, *arguments):
        return mhsm(*map(str, arguments), "--data-dir", str(self.directory))

    def start(self):
        self._log.write_text("")
        process = self.begin("up", "--activate", "--foreground")
        until(
            lambda: process.poll() is not None or "the pool runs" in self._log.read_text(), 150, "the start"
        )
        assert "the pool runs: serving, serving, serving" in self._log.read_text(), self._log.read_text()

    def await_file(self, *patterns):
        """Poll much faster than ``until``, so that the cut interrupts the step that creates the file."""
        deadline = time.monotonic() + 150
        while not any(glob.glob(pattern, root_dir=self.root) for pattern in patterns):  # noqa: PTH207
            assert time.monotonic() < deadline, self._log.read_text()
            time.sleep(0.001)

    def cut_power(self):
        control = self.root / "lost+found/unsynced"
        control.unlink(missing_ok=True)
        control.write_text("content")
        fsync_path(control.parent)  # commits all names, as any other program's fsync would
        self.disk.lose_power()
        self.kill()
        self.disk.mount_again()
        assert control.read_text() == "", "the cut must discard unsynced data"
        assert find_in_all_pools(self.directory) == []

    def kill(self):
        while self._commands:
            process = self._commands.pop()
            process.kill()
            process.wait()


@pytest.fixture
def machine(tmp_path):
    machine = Machine(tmp_path)
    yield machine
    machine.kill()
    machine.disk.unmount()


@pytest.mark.sampled
@pytest.mark.parametrize("place", ["new directory", "mount point"])
def test_cuts_during_creation_and_activation(machine, place):
    prefix = "pool/"
    if place == "mount point":
        machine.directory = machine.root
        prefix = ""
    for patterns in (
        (".*/nodes/0", f"{prefix}pool.json"),
        (".mhsm-built", f"{prefix}pool.json"),
        (f"{prefix}nodes/0/store/member/wal",),
        (f"{prefix}own-officers/officer-2.key",),
        (f"{prefix}own-officers/security-domain.json",),
        (f"{prefix}nodes/*/partition/platform-seal",),
    ):
        machine.begin("up", "--activate", "--foreground")
        machine.await_file(*patterns)
        machine.cut_power()
    machine.start()
    development_officers.verify(machine.directory, 0)
    machine.run("audit", "verify")


def test_cuts_during_writes_and_a_backup(machine):
    machine.start()
    pool = PoolAccess(machine.directory)
    owner = GatewayClient(machine.directory)
    keys = []
    resources = []

    def create_keys():
        with suppress(MHSMError, OSError), Pool(pool.connection, "application") as client:
            for number in range(2_000):
                key = client.create_key(
                    f"k{number}", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256
                )
                keys.append(key.name)

    def create_resources():
        with suppress(OSError, HTTPException):
            for number in range(400):
                group = f"{owner.subscription}/resourceGroups/g{number}"
                for url in (group, f"{group}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/app"):
                    reply = owner.call("PUT", url, {"location": "westeurope"})
                    if reply.status < 300:
                        resources.append(url)

    with ThreadPoolExecutor() as threads:
        writers = [threads.submit(create_keys), threads.submit(create_resources)]
        until(lambda: min(len(keys), len(resources)) >= 20, 60, "acknowledged writes")
        assert not any(writer.done() for writer in writers)
        machine.cut_power()
    machine.start()

    finished = machine.root / "backups/finished"
    interrupted = machine.root / "backups/interrupted"
    machine.run("backup", "create", "--output", finished)
    machine.run("client", "create", "new")
    machine.run("audit", "export", "--output", machine.root / "export")
    machine.begin("backup", "create", "--output", interrupted)
    machine.await_file("backups/interrupted/*")
    machine.cut_power()
    machine.start()

    with pool.client() as client:
        assert [client.get_key(name).name for name in keys] == keys
    assert {owner.call("GET", url).status for url in resources} == {200}
    assert (machine.directory / "clients/new.crt").exists()
    machine.run("backup", "check", "--from", finished)
    machine.run("backup", "create", "--output", machine.root / "backups/next")
    machine.run("audit", "verify", machine.root / "export")
    machine.run("audit", "verify")
