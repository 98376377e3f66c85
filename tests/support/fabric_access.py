"""The enclave interface of each partition with the controller's own certificate, and its command."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import grpc

from fabric_controller.console import EXIT_UNREACHABLE
from mhsm.enclave.v1 import enclave_pb2, enclave_pb2_grpc
from tests.support.running_pool import RunningPool, until

DRAINED = enclave_pb2.PARTITION_STATE_DRAINED
SERVING = enclave_pb2.PARTITION_STATE_SERVING

# A restarted partition is seen at once, not after gRPC's own pause of a second. A handshake may take long:
# its bound is what gRPC calls the least pause.
_OPTIONS = tuple(
    (f"grpc.{name}_reconnect_backoff_ms", milliseconds)
    for name, milliseconds in (("initial", 20), ("min", 60_000), ("max", 20))
)


class Fabric:
    """Stubs of all partitions; closed by :meth:`close`."""

    def __init__(self, pool: RunningPool) -> None:
        files = pool.connection.fabric_controller
        credentials = grpc.ssl_channel_credentials(
            Path(files["ca_file"]).read_bytes(),
            Path(files["key_file"]).read_bytes(),
            Path(files["certificate_file"]).read_bytes(),
        )
        self.channels = [
            grpc.secure_channel(entry.enclave_endpoint, credentials, options=_OPTIONS)
            for entry in pool.connection.partitions
        ]
        self.stubs = [enclave_pb2_grpc.EnclaveServiceStub(channel) for channel in self.channels]
        self._counter = 0
        self.ahead_ms = 0
        """How far the pool's clocks were moved."""

    def stamp(self) -> dict[str, int]:
        """Return counter and expiry of one more command."""
        now_ms = time.time_ns() // 1_000_000 + self.ahead_ms
        self._counter = max(self._counter + 1, now_ms)
        return {"counter": self._counter, "expires_ms": now_ms + 30_000}

    def status(self, index: int) -> enclave_pb2.GetStatusResponse:
        """Return what a partition says of itself."""
        status: enclave_pb2.GetStatusResponse = self.stubs[index].GetStatus(
            enclave_pb2.GetStatusRequest(), timeout=10
        )
        return status

    def state(self, index: int) -> int:
        """Return a partition's state."""
        return self.status(index).state

    def send(self, verb: str, index: int, /, **fields: int) -> str:
        """Send a command; return "OK" or the status code, which must come alone.

        One without a stamp is sent anew while the partition has no lease; a restart is not: it would be two.
        """
        if "counter" in fields or verb == "Restart":
            return self._send(verb, index, fields or self.stamp())

        def answered() -> str | None:
            code = self._send(verb, index, self.stamp() | fields)
            return None if code == "UNAVAILABLE" else code

        return until(answered, 60, f"an answer to {verb}")

    def _send(self, verb: str, index: int, fields: dict[str, int]) -> str:
        request = getattr(enclave_pb2, f"{verb}Request")(**fields)
        try:
            getattr(self.stubs[index], verb)(request, timeout=60)
        except grpc.RpcError as error:
            assert_bare(error)
            return str(error.code().name)
        return "OK"

    def drain(self, index: int) -> str:
        """Drain a partition; return "drained" or the status code."""
        return self.send("Drain", index).replace("OK", "drained")

    def drain_now(self, index: int) -> None:
        """Drain a partition as soon as both others have leases: that of one may have run out for a moment."""
        until(lambda: self.drain(index) == "drained", 60, f"partition {index} is drained")

    def resume(self, index: int) -> None:
        """Resume a partition."""
        assert self.send("Resume", index) == "OK"

    def serves(self, index: int) -> bool:
        """Return whether a partition says that it serves."""
        try:
            return self.state(index) == SERVING
        except grpc.RpcError:
            return False

    def close(self) -> None:
        """Close the channels."""
        for channel in self.channels:
            channel.close()


def assert_bare(error: grpc.RpcError) -> None:
    """An error on the fabric plane is its code alone."""
    if error.code() is not grpc.StatusCode.UNAVAILABLE:  # that may be gRPC's own, of this side
        assert not error.details()
    assert not [key for key, _ in error.trailing_metadata() or () if not key.startswith("grpc")]


def mhsm_fabric(pool: RunningPool, *arguments: str, seconds: float = 200) -> subprocess.CompletedProcess[str]:
    """Run the operator's command; once more if a partition was too slow to be looked at: nothing was sent."""
    for _ in range(2):
        completed = subprocess.run(
            [sys.executable, "-m", "fabric_controller", *arguments, "--data-dir", str(pool.directory)],
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
        )
        silent = re.search(r"partition \d does not respond|no partition responds", completed.stderr)
        if completed.returncode != EXIT_UNREACHABLE or not silent:
            break
    return completed


def obeyed(pool: RunningPool, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the operator's command until it succeeds: most do not while a lease has run out for a moment."""

    def done() -> subprocess.CompletedProcess[str] | None:
        completed = mhsm_fabric(pool, *arguments)
        return None if completed.returncode else completed

    return until(done, 60, f"mhsm-fabric {' '.join(arguments)}")


def drain_now(pool: RunningPool, index: int, *options: str) -> subprocess.CompletedProcess[str]:
    """Drain a partition by the operator's command, as soon as both others have leases."""
    return obeyed(pool, "drain", str(index), *options)


def replace_now(pool: RunningPool, index: int, *options: str) -> None:
    """Have a dead partition replaced by the operator's command, as soon as both others have leases."""
    done_when_others_serve(lambda: mhsm_fabric(pool, "replace", str(index), *options))


def done_when_others_serve(run: Callable[[], subprocess.CompletedProcess[str]]) -> None:
    """Run a command that replaces a partition until both others have leases.

    The store may have lost its leader with the disk, and they their leases until it has another one.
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
    """Notes the fewest partitions that the controller's commands left in service, until it is closed.

    Out of service is who is drained, who ends after that, and who was resumed and holds no lease yet. A lease
    that ran out without a command, on a slow machine, say, is nothing that a controller did.

    Asked one after the other, their answers are not of one moment: that two were out is believed when both
    say so a second time, and applied nothing between their two answers. Then neither was drained or resumed
    meanwhile, and the first answer of one lies between both answers of the other.
    """

    def __init__(self, fabric: Fabric, interval_seconds: float = 0.1) -> None:
        self._fabric = fabric
        self._interval_seconds = interval_seconds
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._drained: set[int] = set()
        self._held_lease: dict[int, int] = {}
        self.fewest = 3
        self.looks = 0
        self._thread.start()

    def close(self) -> None:
        """End."""
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stop.wait(self._interval_seconds):
            out = self._out(range(3))
            if len(out) > 1:
                out &= self._out(sorted(index for index, _, _ in out))
            self.fewest = min(self.fewest, 3 - len(out))

    def _out(self, indices: Iterable[int]) -> set[tuple[int, int, int]]:
        """Return who is out of service, each with its incarnation and what it has applied."""
        out = set()
        for index in indices:
            try:
                status = self._fabric.status(index)
            except grpc.RpcError:
                if index in self._drained:
                    out.add((index, 0, 0))
                continue
            self.looks += 1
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
