"""Chooses a partition for each tunnel, and closes the tunnels of a partition that stops responding.

A tunnel's traffic is encrypted, so a partition's state comes from its readiness endpoint. A partition is
probed before it gets a tunnel, and periodically while it has one. Without tunnels there are no probes.

A Managed HSM with two regions gets its tunnels in the second one while no partition of the first is ready. As
with Azure's DNS, only new connections fail back: closing a working tunnel could cut a request in half.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, Literal

from hsm_pool import limits
from hsm_pool.cloud.routing import failover
from hsm_pool.cloud.routing.routes import HsmRoute, PartitionPorts, Routes
from hsm_pool.data_directory.cloud_settings import LOOPBACK

_PROBE: Final = b"HEAD /_mhsm/ready HTTP/1.1\r\nHost: localhost\r\n\r\n"
_WAKING_PROBE: Final = _PROBE.replace(b"/ready", b"/ready?wake")
"""For an extended Managed HSM, because an idle partition would take too long to notice a lost store."""
_READY: Final = b"HTTP/1.1 200 "
_PROBE_ERRORS: Final = (OSError, EOFError, asyncio.LimitOverrunError)
_INTERVAL_SECONDS: Final = 1.0
_GRPC_INTERVAL_SECONDS: Final = 0.25
"""Shorter, because a gRPC client must leave a drained partition before its retries are exhausted."""
_CHOICE_SECONDS: Final = 0.25
"""How long a new tunnel waits for one partition's probe before it tries the next partition."""
_REGION_SILENCE_SECONDS: Final = 2.5
"""The limit for an extended Managed HSM. With one interval, it stays below Azure's 5 seconds."""
_READY_SECONDS: Final = 0.5
_SILENCE_STEPS: Final = 5
"""Silence is counted in steps, so that suspending this process or the machine counts as one step at most."""

Close = Callable[[], None]
Partitions = tuple[PartitionPorts, ...]


class Balancer:
    """Distributes tunnels over the partitions of any number of pools. Use it from one event loop only."""

    def __init__(self, read_routes: Callable[[], Routes]) -> None:
        self._read_routes = read_routes
        self._pools: dict[tuple[Partitions, Partitions], list[Backend]] = {}
        self._turn = 0

    async def choose(
        self, partitions: Partitions, other_region: Partitions = (), *, grpc: bool = False
    ) -> Backend | None:
        """Return the next ready partition in round-robin order, or None if no partition is ready.

        With ``grpc``, fall back to the first partition that responds. It tells the client why the pool does
        not serve, and receives all calls of a ceremony. For REST, the pool's shared port does the same.
        """
        if not partitions:
            return None
        pool = self._pools.setdefault((partitions, other_region), [])
        other = self._pools.setdefault((other_region, partitions), [])
        if not pool:
            pool.extend(Backend(ports, pool, other, self._read_routes) for ports in partitions)
            other.extend(Backend(ports, other, pool, self._read_routes) for ports in other_region)
        if other:
            for backend in pool:
                backend.probe()  # so that all of them notice a failure at the same time
        self._turn += 1
        if ready := await self._next_ready(pool) or await self._next_ready(other):
            return ready
        return next((backend for backend in pool if grpc and backend.state == "unready"), None)

    async def _next_ready(self, pool: list[Backend]) -> Backend | None:
        candidates = deque(pool)
        candidates.rotate(self._turn)
        probes: dict[Backend, asyncio.Task[None]] = {}
        while candidates:
            backend = candidates.popleft()
            probe = probes[backend] = probes.get(backend) or backend.probe()
            if backend.state != "silent":
                await asyncio.wait([probe], timeout=_CHOICE_SECONDS)
                if not probe.done():
                    candidates.append(backend)
                elif backend.state == "ready":
                    return backend
        return None


class Backend:
    """One partition of ``pool``, with its tunnels and the result of its latest probe."""

    def __init__(
        self,
        ports: PartitionPorts,
        pool: list[Backend],
        other_region: list[Backend],
        read_routes: Callable[[], Routes],
    ) -> None:
        self.ports = ports
        self.state: Literal["ready", "unready", "down", "silent"] = "down"
        self._pool = pool
        self._other_region = other_region
        self._read_routes = read_routes
        self._rest_tunnels: set[Close] = set()
        self._grpc_tunnels: set[Close] = set()
        self._was_active = False
        self._probe: asyncio.Task[None] | None = None
        self._monitor: asyncio.Task[None] | None = None
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    def add_tunnel(self, close: Close, *, grpc: bool = False) -> None:
        """Register a tunnel. ``close`` is called when its client should move to another partition."""
        (self._grpc_tunnels if grpc else self._rest_tunnels).add(close)
        if self._monitor is None or self._monitor.done():
            self._monitor = asyncio.create_task(self._monitor_tunnels())

    def remove_tunnel(self, close: Close) -> None:
        self._rest_tunnels.discard(close)
        self._grpc_tunnels.discard(close)

    def record_activity(self) -> None:
        """Record that the partition sent data on a REST tunnel, so a late probe only means that it is busy.

        gRPC data does not count: the gRPC library responds to pings even if the interpreter is deadlocked.
        """
        self._was_active = True

    def probe(self) -> asyncio.Task[None]:
        """Return a task that updates ``state``. Concurrent callers share it, and must not cancel it."""
        if self._probe is None or self._probe.done():
            self._probe = asyncio.create_task(self._update_state())
        return self._probe

    async def _monitor_tunnels(self) -> None:
        while self._rest_tunnels or self._grpc_tunnels:
            serves_grpc = self._grpc_tunnels and self.state == "ready"
            await asyncio.sleep(_GRPC_INTERVAL_SECONDS if serves_grpc else _INTERVAL_SECONDS)
            if self._other_region:
                await self._leave_failed_region()
            else:
                await self.probe()
            # A drained partition closes a REST connection after its 503, but leaves gRPC connections open.
            if self._grpc_tunnels and self.state == "unready":
                others = [backend for backend in self._pool if backend is not self]
                if await _any_ready(others):
                    _close_all(self._grpc_tunnels)

    async def _leave_failed_region(self) -> None:
        # All partitions are probed together, so that a client that reconnects need not wait for the others.
        own_probe = self.probe()
        is_region_ready = await _any_ready(self._pool)
        await own_probe
        if not is_region_ready and self.state != "ready" and await _any_ready(self._other_region):
            _close_all(self._rest_tunnels)

    async def _update_state(self) -> None:
        silence_seconds = limits.GATEWAY_SILENCE_SECONDS
        if self._other_region:
            silence_seconds = _REGION_SILENCE_SECONDS
            with suppress(OSError):
                if failover.is_withdrawn(self._read_routes(), self.ports):
                    self.state = "unready"
                    return
        request = asyncio.create_task(self._request_state())
        silent_steps = 0
        while silent_steps < _SILENCE_STEPS:
            self._was_active = False
            await asyncio.wait([request], timeout=silence_seconds / _SILENCE_STEPS)
            if request.done():
                self.state = request.result()
                return
            silent_steps = 0 if self._was_active else silent_steps + 1
        request.cancel()
        self._disconnect()
        self.state = "silent"
        _close_all(self._rest_tunnels)
        _close_all(self._grpc_tunnels)

    async def _request_state(self) -> Literal["ready", "unready", "down"]:
        probe = _WAKING_PROBE if self._other_region else _PROBE
        for _ in range(2 if self._streams else 1):  # the partition may have closed an idle connection
            with suppress(*_PROBE_ERRORS):
                reader, writer = self._streams = self._streams or await _connect(self.ports.rest)
                if not writer.is_closing():
                    if (await _send_probe(reader, writer, probe)).startswith(_READY):
                        return "ready"
                    self._disconnect()
                    return "unready"
            self._disconnect()
        return "down"

    def _disconnect(self) -> None:
        if self._streams and not self._streams[1].is_closing():
            self._streams[1].transport.abort()
        self._streams = None


async def _any_ready(backends: list[Backend]) -> bool:
    await asyncio.wait([backend.probe() for backend in backends], timeout=_CHOICE_SECONDS)
    return any(backend.state == "ready" for backend in backends)


def first_ready(partitions: Iterable[PartitionPorts]) -> int:
    """Return the REST port of the first partition that is ready, or 0. Call it outside an event loop."""
    for ports in partitions:
        if asyncio.run(probe_once(ports.rest, _READY_SECONDS)).startswith(_READY):
            return ports.rest
    return 0


def ready_port(route: HsmRoute) -> int:
    """Return a working port of an extended Managed HSM, preferably in the primary; otherwise 0."""
    regions = [region for region in route.regions if region.accepts_requests]
    return first_ready(ports for region in regions for ports in region.partitions)


async def probe_once(port: int, timeout_seconds: float) -> bytes:
    """Return the status line and headers of a partition's readiness, or b"" if it does not respond."""
    with suppress(*_PROBE_ERRORS):
        async with asyncio.timeout(timeout_seconds):
            reader, writer = await _connect(port)
            try:
                return await _send_probe(reader, writer)
            finally:
                writer.transport.abort()
    return b""


async def _send_probe(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, probe: bytes = _PROBE
) -> bytes:
    writer.write(probe)
    return await reader.readuntil(b"\r\n\r\n")


async def _connect(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The probe contains no secret, and each client verifies the partition's certificate itself.
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return await asyncio.open_connection(LOOPBACK, port, ssl=context)


def _close_all(tunnels: set[Close]) -> None:
    while tunnels:
        tunnels.pop()()
