"""Adds, runs and removes the extended region of one Managed HSM, in the first pool's supervisor.

Each step is idempotent, and the current stage is stored, so a restarted supervisor continues from there.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final, Literal

from hsm_pool.client import region_files
from hsm_pool.client.command_lines import command
from hsm_pool.client.region_files import LinkReport, Observation, RegionFiles
from hsm_pool.cloud.resource_manager import state
from hsm_pool.cloud.routing.routes import HsmRoute, RegionRoute
from hsm_pool.common.files import json_files, spare_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.held_faults import must_stay_dead
from hsm_pool.common.process import interpreter
from hsm_pool.data_directory import nested_pools
from hsm_pool.data_directory.purge_protection import request_purge_protection
from hsm_pool.node.cloud.hosted_pools import (
    BACKOFF_SECONDS,
    HostedPool,
    delete_pool,
)
from hsm_pool.node.process_control import partition_states, users
from hsm_pool.node.process_control.processes import Child, RunAs
from hsm_pool.node.provisioning import ports, region_state

JOIN_SECONDS: Final = 120.0
"""How long a new extension may take to start and to receive the security domain."""
_FILL_SECONDS: Final = 1800.0
SILENCE_SECONDS: Final = 120.0
"""How long a removal waits for an extension that should be running, but does not respond."""
_SETTLE_SECONDS: Final = 2.0
"""How long requests may still arrive after the routing table has excluded the extension."""
_ONLY_COPY: Final = "the extension has the only complete copy; start the primary and let it refill"


@dataclass(frozen=True, slots=True)
class _Record:
    name: str
    id: str
    stage: Literal["adding", "joined", "deleting"]


class Extension:
    """The extension that a Managed HSM has or may get. Use it on the main thread only.

    Raises:
        ValueError: The stored stage is damaged.
    """

    def __init__(self, files: RegionFiles) -> None:
        self._files = files
        self._record_file = files.record_file
        self._record: _Record | None = None
        try:
            self._record = _Record(**json_files.read(self._record_file))
        except FileNotFoundError:
            pass
        except (ValueError, TypeError):
            raise ValueError(f"{self._record_file} is damaged") from None
        self.pool: HostedPool | None = None
        self.link: Child | None = None
        self._started_at = 0.0
        self._draining_since: float | None = None
        """When the removal began to wait for the extension's changes, as Unix time."""
        self._last_seen = (0.0, 0.0)
        """The extension's latest ``observed_at``, and the monotonic time since which it is silent."""
        self._loss = files.last_loss()

    @property
    def current(self) -> state.Extension | None:
        """The extension that exists, even if only partly."""
        if self._record is None:
            return None
        return state.Extension(self._record.name, self._record.id)

    def reconcile(
        self, wanted: state.Extension | None, route: HsmRoute, location: str, link_user: RunAs | None
    ) -> HsmRoute:
        """Take the next step towards ``wanted``, and return the primary's ``route`` with its regions.

        Raises:
            OSError: A file could not be written. Call this method again.
        """
        files = self._files
        if self._record and self._record.stage == "deleting":
            self.delete()
        if self._record is None and wanted is None:
            if self._loss and self._loss.cause == "removed":
                return replace(route, lost_changes=self._loss.changes)
            return route
        if self._record is None and wanted and route.status == "active":
            files.extension.parent.mkdir(mode=0o711, exist_ok=True)
            files.loss_file.unlink(missing_ok=True)
            self._store(_Record(wanted.name, wanted.id, "adding"))
        if self._record is None:
            assert wanted
            reason = "the Managed HSM is not active"
            extension = RegionRoute(wanted.name, "Provisioning", reason=reason, extension_id=wanted.id)
        elif self._record.stage == "deleting":
            extension = RegionRoute(self._record.name, "Deleting", extension_id=self._record.id)
        else:
            extension = self._run(route, location, link_user)
            if wanted == self.current:
                self._draining_since = None
            else:
                extension = self._drain(extension)
            region_state.set_leaving(files.extension, is_leaving=self._draining_since is not None)
        is_up = _is_available(files.primary)
        primary = RegionRoute(location, "Succeeded", route.port, route.partitions, accepts_requests=is_up)
        return replace(route, regions=(primary, extension))

    def discard(self) -> None:
        """Remove the extension without delivering its changes."""
        if self._record:
            self._store(replace(self._record, stage="deleting"))

    def _store(self, record: _Record) -> None:
        write_atomically(self._record_file, json.dumps(asdict(record)).encode())
        self._record = record

    def _run(self, primary: HsmRoute, location: str, link_user: RunAs | None) -> RegionRoute:
        files = self._files
        record = self._record
        assert record
        if self.pool is None:
            command = interpreter.module_command("hsm_pool.node.cloud.extension_pool")
            command += [f"--first-pool={files.first_pool}", f"--name={files.hsm_name}"]
            command += [f"--region={record.name}", f"--primary-region={location}"]
            self.pool = HostedPool(files.extension, command)
            self._started_at = time.monotonic()
        own = self.pool.route()
        if own.port and not any(map(nested_pools.is_missing, (files.primary, files.extension))):
            region_state.copy_policies(files.primary, files.extension)
            if primary.purge_protection:
                request_purge_protection(files.extension)
            # The first call comes before the pool's process starts, and before the users are known.
            has_started = self.pool.child.started_at and (files.extension / "connection.json").exists()
            if has_started:
                self._pin(location, record.name)
            if has_started and self.link is None:
                self.link = self._create_link(link_user)
        report = files.report()
        _note_refill(files.primary, report.primary)
        _note_refill(files.extension, report.extension)
        route = RegionRoute(record.name, "Provisioning", own.port, own.partitions, extension_id=record.id)
        if record.stage == "adding":
            if report.extension.phase != "SERVING":
                if reason := self._failure(report):
                    return replace(route, provisioning_state="Failed", reason=reason)
                return route
            self._store(replace(record, stage="joined"))
        is_up = _is_available(files.extension)
        is_starting = is_up and own.status == "starting"
        return replace(route, provisioning_state="Succeeded", accepts_requests=is_up, is_starting=is_starting)

    def _pin(self, primary_region: str, region: str) -> None:
        """Write the primary's region file before the link starts, and either region's if it is lost."""
        files = self._files
        if self.link is None or not spare_files.both_exist(files.primary / region_state.REGION_FILE):
            region_state.pin(files.primary, primary_region, files.extension, region, is_primary=True)
        if not spare_files.both_exist(files.extension / region_state.REGION_FILE):
            region_state.pin(files.extension, region, files.primary, primary_region, is_primary=False)

    def _failure(self, report: LinkReport) -> str:
        """Return why the addition has failed, or "" if it may still succeed in time."""
        assert self.pool
        if error := self.pool.start_error():
            return f"the region's pool does not start: {error}"
        limit = JOIN_SECONDS
        if report.extension.phase == "FILLING":
            limit = _FILL_SECONDS
        if time.monotonic() - self._started_at < limit:
            return ""
        cause = report.failure or f"see the logs in {self._files.extension}"
        return f"the region did not join within {limit:.0f} s: {cause}"

    def _create_link(self, user: RunAs | None) -> Child:
        files = self._files
        command = interpreter.module_command("hsm_pool.node.cloud.link_process")
        command += [f"--first-pool={files.first_pool}", f"--name={files.hsm_name}"]
        command += [f"--primary={endpoint}" for endpoint in ports.client_endpoints(files.primary)]
        command += [f"--extension={endpoint}" for endpoint in ports.client_endpoints(files.extension)]
        if user:
            users.chown_tree(files.link, user.user_id)
        return Child(
            "link", command, files.extension, BACKOFF_SECONDS, run_as=user, is_held=self._is_link_held
        )

    def _is_link_held(self) -> bool:
        return any(must_stay_dead(pool, "link") for pool in (self._files.primary, self._files.extension))

    def _drain(self, route: RegionRoute) -> RegionRoute:
        """Begin the deletion once the extension's changes have arrived, or it is lost or broken."""
        files = self._files
        assert self._record
        report = files.report()
        route = replace(route, provisioning_state="Deleting", reason="")
        if self._record.stage == "joined" and _is_complete(files.extension, report.extension):
            if not _is_complete(files.primary, report.primary):
                self._draining_since = None
                return replace(route, reason=_ONLY_COPY)
            if obstacle := self._deliver(report, route.name):
                return replace(route, accepts_requests=False, reason=obstacle)
            files.record_loss(files.extension, route.name, "removed")
        self.discard()
        return replace(route, accepts_requests=False)

    def _deliver(self, report: LinkReport, name: str) -> str:
        """Undo the controls that prevent delivery. Return what the removal waits for, or ""."""
        files = self._files
        now = time.monotonic()
        if self._draining_since is None:  # only once, so that the extension can still be stopped and lost
            region_state.set_leaving(files.extension, is_leaving=True)
            files.cut_file.unlink(missing_ok=True)
            for pool in (files.primary, files.extension):
                (pool / region_files.STOPPED_FILE).unlink(missing_ok=True)
            self._draining_since = time.time()
            self._last_seen = (report.extension.observed_at, now)
        files.count_file.touch()
        observed_at = min(report.primary.observed_at, report.extension.observed_at)
        if observed_at > self._draining_since + _SETTLE_SECONDS and report.primary_has_everything:
            return ""
        if report.extension.observed_at != self._last_seen[0] or _is_intact(files.extension):
            self._last_seen = (report.extension.observed_at, now)
        elif now - self._last_seen[1] > SILENCE_SECONDS:
            return ""
        obstacle = "delivering the region's changes"
        if report.failure:
            obstacle += f" ({report.failure}); to discard them, run: " + command("mhsm region lose {}", name)
        return obstacle

    def delete(self) -> None:
        """Delete the extension's files. If its pool is running, only ask that to stop."""
        files = self._files
        if self.link:
            self.link.kill()
            self.link = None
        if self.pool and not self.pool.stop():
            return
        self.pool = None
        spare_files.remove(files.primary / region_state.REGION_FILE)
        for name in (region_files.STOPPED_FILE, region_files.LOST_FILE):
            (files.primary / name).unlink(missing_ok=True)
        delete_pool(files.extension)
        self._record_file.unlink(missing_ok=True)
        self._record = None
        self._draining_since = None
        self._loss = files.last_loss()


def _is_lost(pool: Path) -> bool:
    return (pool / region_files.LOST_FILE).exists() or nested_pools.is_missing(pool)


def _is_available(pool: Path) -> bool:
    return not ((pool / region_files.STOPPED_FILE).exists() or _is_lost(pool))


def _is_intact(pool: Path) -> bool:
    """Return whether a region could deliver after a start or an unlock, or with a link that works."""
    states = partition_states.last_observed(pool / "fabric", time.time() - SILENCE_SECONDS)
    return not _is_available(pool) or "LOCKED" in states or "SERVING" in states


def _is_complete(pool: Path, seen: Observation) -> bool:
    return seen.phase not in {"EMPTY", "FILLING"} and not _is_lost(pool)


def _note_refill(pool: Path, seen: Observation) -> None:
    """Delete the mark of a lost region that has served since it was lost."""
    mark = pool / region_files.LOST_FILE
    with suppress(FileNotFoundError):
        if seen.phase == "SERVING" and seen.observed_at > mark.stat().st_mtime:
            mark.unlink()
