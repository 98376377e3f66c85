"""A three-machine pool on loopback addresses, and the scenarios in which it loses power or disks."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from hsm_pool.client.connection import load_connection
from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyNotFound, KeyNotUsable, MHSMError
from hsm_pool.node.process_control.process_facts import supervisor_process_id
from hsm_pool.node.provisioning import ports
from mhsm.keys.v1 import keys_pb2
from tests.support.operated_machines import ALL, OperatedMachines, creation_commands
from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import RetryingPool, until
from tests.upgrade.stored_pool import share

_PORTS = 12


def creation(*options):
    """Return the commands that create the pool's directories and its officers."""
    addresses = [f"127.0.0.{index + 1}" for index in ALL]
    return creation_commands(addresses, f"--first-port {reserved_ports(_PORTS)[0]}", *options)


def copy(source, target):
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


class LoopbackMachines(OperatedMachines):
    """As a context manager, it switches all machines off at the end."""

    up_codes = (0, UNREACHABLE)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.power_off(*[index for index in ALL if supervisor_process_id(self.directory(index))])

    def create(self, *options):
        for line in creation(self.healing, *options):
            self.run(line)

    def boot(self, *indexes):
        """Start machines at the same time, without waiting until they are ready."""
        self._start_together(indexes, "--start-timeout 1")
        until(
            lambda: all((self.directory(index) / "connection.json").exists() for index in indexes),
            30,
            "a start",
        )

    def node(self, index):
        """Return what a running machine reports about its own node."""
        return load_connection(self.directory(index)).partitions[index]

    def power_off(self, *indexes):
        for index in indexes:  # the other processes die with the supervisor
            os.kill(load_connection(self.directory(index)).supervisor_process_id, signal.SIGKILL)
            self.running.discard(index)
        endpoints = [each for index in indexes for each in ports.endpoints_in(self.directory(index))]
        until(lambda: not ports.first_taken(endpoints), 30, "the processes have exited")

    @contextmanager
    def frozen(self, index):
        """Pause the processes that write a node's files, so that a copy of them is a snapshot."""
        connection = load_connection(self.directory(index))
        writers = [*self.node(index).process_ids.values(), connection.fabric_controller["process_id"]]
        with ExitStack() as stack:
            for process_id in filter(None, writers):
                self.signal_process(process_id, signal.SIGSTOP)
                stack.callback(self.signal_process, process_id, signal.SIGCONT)
            yield

    def await_witness(self, index, witness, image):
        """Wait until one machine knows that an image of another machine's disk is outdated."""
        record = json.loads((image / f"nodes/{index}/store-member.json").read_text())
        version = [record["admission"], record.get("counter", 0)]
        file = self.directory(witness) / f"nodes/{witness}/partition/peer-disks.json"
        until(
            lambda: file.exists() and json.loads(file.read_text()).get(str(index), []) > version,
            30,
            "a report",
        )

    def restore_staggered_images(self, *, is_running):
        """Copy the machines in turn, each after creating the key "before-N". Then restore all copies."""
        for index in ALL:
            image = self.home / f"image-{index}"
            self.use(f"mhsm key create before-{index} --type EC --curve P-256")
            if is_running:
                with self.frozen(index):
                    copy(self.directory(index), image)
            else:
                self.run(f"mhsm down --data-dir {self.directory(index)}")
                copy(self.directory(index), image)
                self.up(index)
            self.await_states("SERVING")
            for witness in set(ALL) - {index}:
                self.await_witness(index, witness, image)
        self.power_off(*ALL)
        for index in ALL:
            copy(self.home / f"image-{index}", self.directory(index))

    def follow_remedies(self, indexes=ALL):
        """Run the commands that the status prints until these partitions serve from intact disks.

        Return the controller's commands among them.
        """
        commands = {}

        def is_repaired():
            rows = [row for row in self.rows() if row["index"] in indexes]
            if all(row["fresh"] and not row["store_disk_lost"] for row in rows):
                return True
            for line in self.status().stderr.splitlines():
                command = line.removeprefix("next: ")
                if command.startswith("mhsm-fabric") and "--watch" not in command:  # that means to wait
                    command, _, directory = command.partition(" --data-dir ")
                    assert directory == "DIRECTORY_OF_MACHINE_0"
                    commands[command] = self.fabric(command)
                elif command.startswith("mhsm security-domain init-recovery"):
                    attempt = command.partition(" --output ")[2].split()[0]
                    self.run(command)
                    self.use(share(attempt, 1), share(attempt, 2))
            return False

        until(is_repaired, 180, lambda: f"a repair: {self.status()} {commands}")
        return list(commands)

    def replace(self, index):
        self.retry_fabric(f"mhsm-fabric drain {index}")
        self.retry_fabric(f"mhsm-fabric replace {index} --yes")
        self.await_states("SERVING")

    def client(self, partition=None):
        return RetryingPool(load_connection(self.operator), partition=partition)

    def lose_power_while_lagging(self, lagging, before=lambda: None):
        """While one machine is off, create the key "new" and disable "revoked". Then switch all off."""
        with self.client() as client:
            client.create_key("revoked", key_type="EC", curve="P-256")
            self.power_off(lagging)
            self.await_states("SERVING")
            client.create_key("new", key_type="EC", curve="P-256")
            client.update_key("keys/revoked", key_attributes=keys_pb2.KeyAttributes(enabled=False))
        before()
        self.power_off(*[index for index in ALL if supervisor_process_id(self.directory(index))])

    @contextmanager
    def checking_writes(self):
        """Assert that no partition contradicts those two writes, and that each confirms them at the end."""
        violations = []
        stopping = threading.Event()

        def watch(index):
            with Pool.connect(self.operator, partition=index, timeout_seconds=1.0) as pool:
                while not stopping.wait(0.1):
                    try:
                        pool.get_key("keys/new")
                    except KeyNotFound:
                        violations.append(f"partition {index} has lost an acknowledged key")
                    except MHSMError:
                        continue
                    with suppress(MHSMError):
                        pool.sign("keys/revoked", "ES256", bytes(32))
                        violations.append(f"partition {index} signed with a disabled key")

        with ThreadPoolExecutor() as executor:
            watchers = executor.map(watch, ALL)
            try:
                yield
            finally:
                stopping.set()
                list(watchers)
                assert not set(violations)
        for index in ALL:
            self.assert_writes_hold(index)

    def assert_writes_hold(self, index):
        with self.client(index) as client:
            client.sign("keys/new", "ES256", bytes(32))
            with pytest.raises(KeyNotUsable):
                client.sign("keys/revoked", "ES256", bytes(32))
