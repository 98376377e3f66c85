"""Observes and controls the two regions of a Managed HSM, as the owner of its data directory.

``Pool`` uses this module, which therefore makes its own gRPC calls.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path
from typing import Final, TypeVar

import grpc

from hsm_pool.client import real_clock, region_files, stubs
from hsm_pool.client.builders import testing_calls
from hsm_pool.client.calls import ATTEMPT_SECONDS, Call, partition_status
from hsm_pool.client.connection import Connection, NoConnection, load_running
from hsm_pool.client.errors import CallIndefinite, ClientError, PoolUnreachable
from hsm_pool.client.messages import message
from hsm_pool.client.region_files import ControlFailed, Observation, RegionFiles, condition
from hsm_pool.client.transport import channels, handshakes
from hsm_pool.client.waiting import wait_until
from hsm_pool.common import durations, timestamps
from hsm_pool.common.azure import region
from hsm_pool.data_directory import hsm_routes
from hsm_pool.data_directory.pool_files import is_pool
from hsm_pool.errors import AvailabilityError, InvalidField, MHSMError, PermissionDenied, PoolLocked
from hsm_pool.limits import PARTITIONS
from mhsm.enclave.v1 import enclave_pb2
from mhsm.region.v1 import region_pb2

T = TypeVar("T")
WAIT_SECONDS: Final = 180.0
_REPORT_SECONDS: Final = 3.0
"""How long to wait for the link's next report, which it writes once a second."""
_HANDOVER_SECONDS: Final = 20.0
_POLL_SECONDS: Final = 0.05
_PROGRESS_SECONDS: Final = 2.0
_REGION_FILE: Final = f"policy/{region.FILE}"


@dataclass(frozen=True, slots=True)
class RegionSummary:
    name: str
    role: str
    """primary or extension."""
    state: str
    """serving, empty, filling, locked, unreachable, stopped or lost."""
    undelivered: int
    """How many of this region's changes have not arrived in the other region."""
    counted_at: str | None
    """If the region does not respond, the time of the last known count."""
    lag_seconds: int | None
    data_directory: str
    pending: tuple[str, ...] = ()
    """Which of "security domain" and "firmware floor" are among the undelivered changes."""
    discarded: int = 0
    """How many unconfirmed changes the region discarded, if it was last refilled because of a rollback."""

    @property
    def backlog(self) -> str:
        text = f"changes that have not arrived in the other region: {self.undelivered}"
        if self.counted_at:
            text += f" (as of {self.counted_at})"
        if self.pending:
            text += f", including the new {' and '.join(self.pending)}"
        if self.discarded:
            text += f"; unconfirmed changes discarded after a rollback of its disks: {self.discarded}"
        if self.lag_seconds:
            text += f"; lag {self.lag_seconds} s"
        return text


@dataclass(frozen=True, slots=True)
class Status:
    """The regions of a Managed HSM, primary first; none if it is not extended."""

    regions: tuple[RegionSummary, ...] = ()
    link_cut: bool = False
    link_failure: str = ""


@dataclass(frozen=True, slots=True)
class LostChanges:
    """The changes that a lost or removed region had not delivered."""

    region: str
    changes: int
    counted_at: str | None
    """None if the region could be asked. Otherwise later changes are not counted."""
    pending: tuple[str, ...] = ()
    """Which of "security domain" and "firmware floor" are among the changes."""


class RegionPair:
    """The controls of ``hsm_pool.cloud.region_controls.Regions`` that do not need Resource Manager."""

    def __init__(
        self,
        directory: Path | str,
        *,
        timeout_seconds: float = WAIT_SECONDS,
        on_progress: Callable[[str], None] = lambda _: None,
    ) -> None:
        directory = Path(directory).resolve()
        if directory.parent.name in {"hsms", region_files.DIRECTORY} and is_pool(directory.parents[1]):
            self._files = RegionFiles(directory.parents[1], directory.name)
        elif gateway := load_running(directory).gateway:
            self._files = RegionFiles(directory, gateway.hsm_name)
        else:
            raise ControlFailed("regions need a pool on one machine with the development issuer")
        self._timeout_seconds = timeout_seconds
        self._on_progress = on_progress

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the primary and the extension; empty if the Managed HSM is not extended."""
        return tuple(self._directories())

    def directory(self, name: str) -> Path:
        """Return a region's data directory, for ``--data-dir`` and ``Pool.connect``."""
        directories = self._require_extension()
        if name not in directories:
            raise InvalidField(f"region must be {' or '.join(directories)}", field="region")
        return directories[name]

    def status(self) -> Status:
        """Report both regions, the link, and how many changes have not arrived."""
        directories = self._directories()
        if not directories:
            return Status()
        report = self._files.report()
        seen = [report.primary, report.extension]
        states, statuses = zip(*map(_observe, directories.values()), strict=True)
        for side, status in enumerate(statuses):
            if status:
                seen[side] = observation(status, real_clock.time())
        regions = []
        for side, (name, directory) in enumerate(directories.items()):
            pending = self._files.pending(directory, seen[side], seen[1 - side])
            undelivered = seen[side].undelivered(seen[1 - side]) + len(pending)
            counted_at = None
            if states[side] == "lost":
                undelivered = 0
                pending = ()
            elif statuses[side] is None and seen[side].observed_at:
                counted_at = timestamps.from_unix(seen[side].observed_at)
            state = RegionSummary(
                name=name,
                role=("primary", "extension")[side],
                state=states[side],
                undelivered=undelivered,
                counted_at=counted_at,
                lag_seconds=getattr(statuses[side], "lag_seconds", None),
                data_directory=str(directory),
                pending=pending,
                discarded=getattr(statuses[side], "discarded", 0),
            )
            regions.append(state)
        return Status(tuple(regions), link_cut=self._files.cut_file.exists(), link_failure=report.failure)

    def stop(self, name: str) -> None:
        """Kill a region's processes, and keep them down until it is started. No data is deleted."""
        self._prepare_outage(name)
        self._files.stop(self.directory(name))

    def lose(self, name: str) -> LostChanges:
        """Stop a region and delete its keys, roles and audit logs. Starting it refills it."""
        is_exact = self._prepare_outage(name)
        return self._lost_changes(self._files.lose(self.directory(name), name), is_exact=is_exact)

    def start(self, name: str) -> None:
        """Start a stopped or lost region, and wait until it serves.

        The wait ends earlier if officers must unlock the region, or if it cannot be refilled yet.
        """
        directory = self.directory(name)
        was_lost = condition(directory) == "lost"
        self._files.start(directory)

        def obstacle() -> str:
            state, _ = _observe(directory)
            if state == "locked" and load_running(directory).attended:
                return ""
            if state in {"empty", "filling"} and self._interruption():
                return ""
            if state != "serving":
                return f"{name} is {state}"
            for index in range(PARTITIONS):
                if not _observe(directory, index)[1] and not _is_withdrawn(directory, index):
                    return f"partition {index} of {name} is not serving"
            return self._routing_obstacle(name)

        self._wait(obstacle)
        if self._interruption():
            return
        self._await_report(lambda report: not report.failure)  # the link may not have retried yet
        if was_lost:  # it has also lost its lag
            lag_seconds = max(state.lag_seconds or 0 for state in self.status().regions)
            if lag_seconds:
                self.set_lag(f"{lag_seconds}s")

    def cut_link(self) -> None:
        """Stop replication. Both regions continue to serve."""
        self._files.set_link(cut=True)

    def restore_link(self) -> None:
        """Resume replication and, if both regions are running, wait for the changes that are due."""
        self._files.set_link(cut=False)
        self.settle()

    def set_lag(self, duration: testing_calls.Duration) -> None:
        """Hold back both regions' changes for a duration on a testing pool's clock, from 0s to 1h."""
        seconds = durations.whole_seconds(testing_calls.milliseconds(duration, "duration"), "duration")
        request = message(region_pb2.SetRegionLagRequest, seconds=seconds)
        directories = self._require_extension()
        if stopped := self._stopped():
            raise ControlFailed(f"both regions must be running, but {stopped}")
        for directory in directories.values():
            _send(directory, Call(stubs.region_service, "SetRegionLag", request, "mutation", lambda _: None))
        self.settle()

    def wait(self) -> None:
        """Wait until every change that the lag does not hold back has arrived, in both directions."""
        self._require_extension()
        if interruption := self._interruption():
            raise ControlFailed(f"changes cannot arrive, because {interruption}")
        self._wait(self._firmware_obstacle)
        self.settle()

    def settle(self) -> None:
        """Like :meth:`wait`, but return at once without an extension, or if replication was interrupted.

        It does not wait for a firmware patch.
        """
        due: dict[tuple[str, int], int] = {}  # recorded once, so that new writes cannot prolong the wait

        def obstacle() -> str:
            if self._interruption() or not self.names:
                return ""
            statuses = []
            for name, directory in self._directories().items():
                state, status = _observe(directory)
                if state != "serving" or status is None:
                    return f"{name} is {state}"
                statuses.append(status)
            if difference := self._difference(*statuses):
                return difference
            directions = list(zip(statuses, reversed(statuses), strict=True))
            for source, target in directions:
                # Only now do both have the same clock. If the source was rolled back, the target is ahead.
                due.setdefault((source.name, source.era), max(source.due, target.received))
            for source, target in directions:
                # The source accepts an acknowledgement only if the digests of its history match.
                arrived = min(source.acknowledged, target.received)
                if (missing := due[source.name, source.era] - arrived) > 0:
                    return f"changes that have not arrived in {target.name}: {missing}"
                if routing := self._routing_obstacle(target.name):
                    return routing
            return ""

        self._wait(obstacle)

    def heal(self) -> None:
        """Restore the link, and start the regions that are stopped or lost."""
        stopped = [name for name, path in self._directories().items() if condition(path) != "running"]
        if self._files.cut_file.exists():
            self._files.set_link(cut=False)
        for name in stopped:  # a lost region needs the other one
            self._files.start(self.directory(name))
        for name in stopped:
            self.start(name)

    def _directories(self) -> dict[str, Path]:
        primary = region.read(self._files.primary / _REGION_FILE)
        if primary is None:
            return {}
        return {primary.name: self._files.primary, primary.other_name: self._files.extension}

    def _require_extension(self) -> dict[str, Path]:
        if directories := self._directories():
            return directories
        raise ControlFailed(f"the Managed HSM {self._files.hsm_name} has no extended region")

    def _stopped(self) -> str:
        for name, directory in self._directories().items():
            if (state := condition(directory)) != "running":
                return f"{name} is {state}"
        return ""

    def _interruption(self) -> str:
        """Return which control prevents replication, or ""."""
        if self._files.cut_file.exists():
            return "the link is cut"
        return self._stopped()

    def _difference(self, primary: region_pb2.RegionStatus, extension: region_pb2.RegionStatus) -> str:
        """Return what must agree before the regions' counters can be compared, or ""."""
        if primary.security_domain_digest != extension.security_domain_digest:
            return self._firmware_obstacle() or f"the new security domain has not arrived in {extension.name}"
        if primary.era != extension.era or primary.other_is_filling or extension.other_is_filling:
            return "a region is being refilled"
        if primary.clock_offset_ms != extension.clock_offset_ms:
            return "the regions' clocks differ"
        return ""

    def _firmware_obstacle(self) -> str:
        directories = self._directories()
        for directory, other in zip(directories.values(), reversed(directories), strict=True):
            if region_files.FIRMWARE_FLOOR in self._files.pending(directory, Observation(), Observation()):
                return f"{other} has a lower firmware floor: patch the pool in {directories[other]}"
        return ""

    def _routing_obstacle(self, name: str) -> str:
        for route in hsm_routes.read(self._files.first_pool)[self._files.hsm_name.lower()].regions:
            if route.name == name and not route.accepts_requests:
                return f"the gateway does not send requests to {name}"
        return ""

    def _prepare_outage(self, name: str) -> bool:
        """Wait until the link's report includes a region's latest change. Return whether it does."""
        _, status = _observe(self.directory(name))
        if status is None:
            return False
        latest = status.era, status.written
        side = attrgetter("extension.era", "extension.written")
        if status.is_primary:
            side = attrgetter("primary.era", "primary.written")
        return self._await_report(lambda report: side(report) >= latest)

    def _await_report(self, is_current: Callable[[region_files.LinkReport], bool]) -> bool:
        return wait_until(lambda: is_current(self._files.report()), _REPORT_SECONDS)

    @staticmethod
    def _lost_changes(loss: region_files.Loss, *, is_exact: bool) -> LostChanges:
        counted_at = None
        if not is_exact:
            counted_at = timestamps.from_unix(loss.observed_at)
        return LostChanges(
            region=loss.region, changes=loss.changes, counted_at=counted_at, pending=loss.pending
        )

    def _wait(self, obstacle: Callable[[], str]) -> None:
        """Poll until ``obstacle`` returns "" instead of what is still missing."""
        deadline = real_clock.monotonic() + self._timeout_seconds
        report_at = real_clock.monotonic() + _PROGRESS_SECONDS
        while reason := obstacle():
            if real_clock.monotonic() > deadline:
                raise CallIndefinite(f"timed out after {self._timeout_seconds:g} s: {reason}")
            if real_clock.monotonic() > report_at:
                report_at = real_clock.monotonic() + _PROGRESS_SECONDS
                self._on_progress(reason)
            time.sleep(_POLL_SECONDS)


def region_directories(directory: Path | str) -> dict[str, Path]:
    """Given one region's data directory, return both by name, primary first; none without an extension."""
    if not is_region(directory):
        return {}
    return RegionPair(directory)._directories()


def is_region(directory: Path | str) -> bool:
    """``directory`` is "" for a client that has no data directory."""
    return bool(directory) and Path(directory, _REGION_FILE).is_file()


def before_reset(connection: Connection) -> None:
    """Undo the controls of an extended testing pool. Any other pool will reject the reset."""
    if is_region(connection.data_directory):
        from hsm_pool.data_directory import node_settings  # slow to import

        if node_settings.partition(Path(connection.data_directory), 0).testing:
            RegionPair(connection.data_directory).heal()


def settle(connection: Connection) -> None:
    if is_region(connection.data_directory):
        RegionPair(connection.data_directory).settle()


def after_advance(connection: Connection) -> None:
    """Wait for the changes that have become due, for the scheduled work that follows, and for its changes."""
    if not is_region(connection.data_directory):
        return
    regions = RegionPair(connection.data_directory)
    regions.settle()
    if regions._interruption():
        return
    # Only the primary runs scheduled work, and the extension's clock or changes may have made more due.
    pending: list[int] = []
    with suppress(PermissionDenied):  # the client "administrator" may have lost its role
        while count := _send(regions._files.primary, testing_calls.advance_clock("0s")).pending_actions:
            pending.append(count)
            testing_calls.check_progress(pending)
    regions.settle()


def await_handover(connection: Connection) -> str:
    """Wait briefly until the extension, if any, has the primary's security domain. Return a warning or ""."""
    if not is_region(connection.data_directory):
        return ""
    regions = RegionPair(connection.data_directory, timeout_seconds=_HANDOVER_SECONDS)
    with suppress(CallIndefinite):
        regions.settle()
    if not any(region_files.SECURITY_DOMAIN in each.pending for each in regions.status().regions):
        return ""
    return (
        f"the handover to {regions.names[1]} is pending, so the previous file and its officers still open "
        "that region; keep that file until mhsm region wait succeeds"
    )


def _observe(directory: Path, partition: int | None = None) -> tuple[str, region_pb2.RegionStatus | None]:
    """Return a region's ``RegionSummary.state``, and its status if it responds."""
    if (state := condition(directory)) != "running":
        return state, None
    request = region_pb2.GetRegionStatusRequest()
    call = Call(stubs.region_service, "GetRegionStatus", request, "read", lambda response: response.status)
    try:
        status = _send(directory, call, partition)
    except PoolLocked:
        return "locked", None
    except (MHSMError, NoConnection):
        return "unreachable", None
    return region_pb2.RegionPhase.Name(status.phase).removeprefix("REGION_PHASE_").lower(), status


def observation(status: region_pb2.RegionStatus, observed_at: float) -> Observation:
    return Observation(
        observed_at=observed_at,
        phase=region_pb2.RegionPhase.Name(status.phase).removeprefix("REGION_PHASE_"),
        era=status.era,
        written=status.written,
        acknowledged=status.acknowledged,
        received=status.received,
        security_domain=status.security_domain_digest.hex(),
    )


def _is_withdrawn(directory: Path, partition: int) -> bool:
    """Return whether a partition is drained or quarantined, so that waiting for it cannot help."""
    try:
        state = _send(directory, partition_status(), partition).state
    except (MHSMError, NoConnection):
        return False
    return state in {enclave_pb2.PARTITION_STATE_DRAINED, enclave_pb2.PARTITION_STATE_QUARANTINED}


def _send(directory: Path, call: Call[T], partition: int | None = None) -> T:
    """Send an idempotent call to one partition, or to each in turn until one responds."""
    opened = channels.open_channels(load_running(directory), "administrator", None, grpc.secure_channel)
    with ExitStack() as stack:
        for channel in opened:
            stack.enter_context(channel)
        connecting = handshakes.for_channels(opened)
        for index in range(len(opened)) if partition is None else [partition]:
            try:
                method = getattr(call.stub(opened[index]), call.method)
                seconds = connecting.wait(index, ATTEMPT_SECONDS[call.kind])
                return call.parse(method(call.request, timeout=real_clock.RpcTimeout(seconds)))
            except PoolUnreachable as error:
                failure: MHSMError = error
            except grpc.RpcError as error:
                failure = call.failed(error)
            if not isinstance(failure, AvailabilityError | ClientError | PoolLocked):
                break
    raise failure
