"""Calls each partition's enclave interface with the controller's certificate, and runs mhsm-fabric."""

from __future__ import annotations

import json
import re
import subprocess
import threading
import time
from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import Any

import grpc

from fabric_controller.console import EXIT_UNREACHABLE
from hsm_pool.tools.harness.local_pool import tls_credentials
from mhsm.enclave.v1 import enclave_pb2, enclave_pb2_grpc
from tests.support.running_pool import RunningPool, until

DRAINED = enclave_pb2.PARTITION_STATE_DRAINED
SERVING = enclave_pb2.PARTITION_STATE_SERVING

# Reconnect to a restarted partition at once, not after gRPC's default backoff of one second. Allow slow
# handshakes: gRPC uses the minimum backoff as their timeout.
_OPTIONS = tuple(
    (f"grpc.{name}_reconnect_backoff_ms", milliseconds)
    for name, milliseconds in (("initial", 20), ("min", 60_000), ("max", 20))
)


class Fabric:
    """Stubs of all partitions; closed by :meth:`close`."""

    def __init__(self, pool: RunningPool) -> None:
        credentials = tls_credentials(pool.connection.fabric_controller)
        self.channels = [
            grpc.secure_channel(entry.enclave_endpoint, credentials, options=_OPTIONS)
            for entry in pool.connection.partitions
        ]
        self.stubs = [enclave_pb2_grpc.EnclaveServiceStub(channel) for channel in self.channels]
        self._counter = 0
        self.ahead_ms = 0
        """How far the pool's clocks were moved."""

    def stamp(self) -> dict[str, int]:
        """Return the counter and expiry for the next command."""
        now_ms = time.time_ns() // 1_000_000 + self.ahead_ms
        self._counter = max(self._counter + 1, now_ms)
        return {"counter": self._counter, "expires_ms": now_ms + 30_000}

    def status(self, index: int) -> enclave_pb2.GetStatusResponse:
        """Return a partition's status."""
        status: enclave_pb2.GetStatusResponse = self.stubs[index].GetStatus(
            enclave_pb2.GetStatusRequest(), timeout=10
        )
        return status

    def state(self, index: int) -> int:
        """Return a partition's state."""
        return self.status(index).state

    def send(self, verb: str, index: int, /, **fields: int) -> str:
        """Send a command; return "OK" or the status code, which must have no details.

        A command without a stamp is retried while the partition has no lease, except for a restart, which
        could then happen twice.
        """
        if "counter" in fields or verb == "Restart":
            return self._send(verb, index, fields or self.stamp())

        def attempt() -> str | None:
            code = self._send(verb, index, self.stamp() | fields)
            return None if code == "UNAVAILABLE" else code

        return until(attempt, 60, f"a response to {verb}")

    def _send(self, verb: str, index: int, fields: dict[str, int]) -> str:
        request = getattr(enclave_pb2, f"{verb}Request")(**fields)
        try:
            getattr(self.stubs[index], verb)(request, timeout=60)
        except grpc.RpcError as error:
            assert_no_details(error)
            return str(error.code().name)
        return "OK"

    def drain(self, index: int) -> str:
        """Drain a partition; return "drained" or the status code."""
        return self.send("Drain", index).replace("OK", "drained")

    def drain_now(self, index: int) -> None:
        """Drain a partition as soon as both others have leases; one may have expired briefly."""
        until(lambda: self.drain(index) == "drained", 60, f"partition {index} is drained")

    def resume(self, index: int) -> None:
        """Resume a partition."""
        assert self.send("Resume", index) == "OK"

    def serves(self, index: int) -> bool:
        """Return whether a partition reports that it is serving."""
        try:
            return self.state(index) == SERVING
        except grpc.RpcError:
            return False

    def close(self) -> None:
        """Close the channels."""
        for channel in self.channels:
            channel.close()


def in_process_fabric(pool: Any) -> Fabric:
    """Return access to an in-process pool, whose connection file does not name the controller's files."""
    files = {"ca_file": "-trusted.crt", "key_file": ".key", "certificate_file": ".crt"}
    controller = {kind: pool.directory / f"fabric/controller{end}" for kind, end in files.items()}
    connection = SimpleNamespace(fabric_controller=controller, partitions=pool.connection.partitions)
    return Fabric(SimpleNamespace(connection=connection))


def assert_no_details(error: grpc.RpcError) -> None:
    """Assert that an error on the fabric plane carries nothing but its status code."""
    if error.code() is not grpc.StatusCode.UNAVAILABLE:  # the gRPC client may generate this one
        assert not error.details()
    assert not [key for key, _ in error.trailing_metadata() or () if not key.startswith("grpc")]


def mhsm_fabric(pool: RunningPool, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run mhsm-fabric; retry once if a partition's status timed out, as no command was sent then."""
    for _ in range(2):
        completed = pool.fabric(*arguments)
        silent = re.search(r"partition \d does not respond|no partition responds", completed.stderr)
        if completed.returncode != EXIT_UNREACHABLE or not silent:
            break
    return completed


def retry_fabric_command(pool: RunningPool, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Retry mhsm-fabric until it succeeds; most commands fail while a lease has briefly expired."""

    def done() -> subprocess.CompletedProcess[str] | None:
        completed = mhsm_fabric(pool, *arguments)
        return None if completed.returncode else completed

    return until(done, 60, f"mhsm-fabric {' '.join(arguments)}")


def drain_now(pool: RunningPool, index: int, *options: str) -> subprocess.CompletedProcess[str]:
    """Drain a partition with mhsm-fabric, as soon as both others have leases."""
    return retry_fabric_command(pool, "drain", str(index), *options)


def replace_now(pool: RunningPool, index: int, *options: str) -> None:
    """Replace a dead partition with mhsm-fabric, as soon as both others have leases."""
    retry_until_others_serve(lambda: mhsm_fabric(pool, "replace", str(index), *options))


def retry_until_others_serve(run: Callable[[], subprocess.CompletedProcess[str]]) -> None:
    """Retry a command that replaces a partition until both others have leases.

    The store may have lost its leader along with the disk; the others then have no lease until it elects a
    new one.
    """

    def done() -> subprocess.CompletedProcess[str] | None:
        ended = run()
        return None if ended.returncode and "fewer than two others serve" in ended.stderr else ended

    ended = until(done, 60, "two others serve")
    assert ended.returncode == 0, ended.stderr


def history(pool: RunningPool) -> list[dict[str, Any]]:
    """Return the controller's journal."""
    listed = mhsm_fabric(pool, "history", "--json")
    assert listed.returncode == 0, listed.stderr
    return [json.loads(line) for line in listed.stdout.splitlines()]


class FloorWatcher:
    """Until closed, records the fewest partitions that the controller's commands left in service.

    A partition is out of service if it is drained, has exited after a drain, or was resumed and has no lease
    yet. A lease that expires without a command, for example on a slow machine, is not the controller's doing.

    Partitions are polled in turn, so their statuses are not simultaneous. Two count as out of service only if
    both report it a second time and applied nothing between their two responses. Then neither was drained or
    resumed meanwhile, and the first response of one falls between the two responses of the other.
    """

    def __init__(self, fabric: Fabric, interval_seconds: float = 0.1) -> None:
        self._fabric = fabric
        self._interval_seconds = interval_seconds
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._drained: set[int] = set()
        self._held_lease: dict[int, int] = {}
        self.min_in_service = 3
        self.polls = 0
        self._thread.start()

    def close(self) -> None:
        """Stop watching."""
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stop.wait(self._interval_seconds):
            out = self._out(range(3))
            if len(out) > 1:
                out &= self._out(sorted(index for index, _, _ in out))
            self.min_in_service = min(self.min_in_service, 3 - len(out))

    def _out(self, indices: Iterable[int]) -> set[tuple[int, int, int]]:
        """Return the out-of-service partitions as (index, incarnation, applied sequence)."""
        out = set()
        for index in indices:
            try:
                status = self._fabric.status(index)
            except grpc.RpcError:
                if index in self._drained:
                    out.add((index, 0, 0))
                continue
            self.polls += 1
            if status.state == DRAINED:
                self._drained.add(index)
                self._held_lease.pop(index, None)
            else:
                self._drained.discard(index)
                if status.fresh:
                    self._held_lease[index] = status.incarnation
            if self._held_lease.get(index) != status.incarnation:
                out.add((index, status.incarnation, status.applied_sequence))
        return out
