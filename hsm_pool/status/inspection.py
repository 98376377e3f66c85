"""Collects the observations of a running pool, and diagnoses them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final

from hsm_pool.client import calls, real_clock, region_pair
from hsm_pool.client.connection import Connection
from hsm_pool.client.pool import Pool
from hsm_pool.common import held_faults
from hsm_pool.common.health.node_condition import CONTROLLER_SILENT_SECONDS_MAX
from hsm_pool.data_directory import pool_files
from hsm_pool.node.files import damage, unusable
from hsm_pool.node.process_control import partition_states, process_facts
from hsm_pool.status import ceremonies, diagnosis, firmware, process_failures, redundancy, restores
from hsm_pool.status.findings import Finding
from hsm_pool.status.observations import Files, Observations, PausedProcess
from hsm_pool.status.partitions import process_state, read_status_rows
from hsm_pool.status.rows import PartitionStatus, ready_for_queries, serving_indexes
from mhsm.backup.v1.backup_pb2 import Restore
from mhsm.security_domain.v1.security_domain_pb2 import Ceremony, GetCeremonyResponse

_EXPIRY_WARNING: Final = timedelta(days=180)


@dataclass(frozen=True, slots=True)
class Report:
    observed: Observations
    findings: list[Finding]
    outage: diagnosis.Outage | None


def inspect(pool: Pool, connection: Connection, files: Files | None = None) -> Report:
    """Diagnose a pool. A caller that polls can pass the result of :meth:`RecentFiles.read`."""
    rows = read_status_rows(pool, connection)
    health = redundancy.check(pool, connection, rows)
    for node in health.foreign_members:  # its agent finds that out only when the member starts again
        rows[node].store_disk_lost = True
    domains, restore = _read_activity(pool, connection, rows)
    in_progress = {index: each.ceremony for index, each in domains.items() if each.HasField("ceremony")}
    files = files or read_files(connection)
    annotate_activation(rows, in_progress, recovers_disk=files.recovers_disk)
    controller = connection.fabric_controller.get("process_id")
    file_age = controller_silent_seconds(connection)
    observed = Observations(
        rows,
        hosts=[entry.endpoint.rpartition(":")[0] for entry in connection.partitions],
        health=health,
        paused=list(paused_processes(connection)),
        cloud_failures=process_failures.cloud_failures(connection, process_failures.FAILURES_SHOWN),
        last_errors=process_failures.last_errors(connection),
        controller_runs=process_state(controller) == "running",
        controller_works=file_age is not None and file_age <= CONTROLLER_SILENT_SECONDS_MAX,
        startup_message=""
        if any(row.responds for row in rows)
        else process_facts.startup_message(connection),
        ceremonies=in_progress,
        officers={index: tuple(each.officer_certificates_der) for index, each in domains.items()},
        sees_ceremonies=not connection.is_machine_directory,
        restore=restore,
        maintained_nodes=partition_states.in_maintenance(Path(connection.data_directory, "fabric")),
        attended=connection.attended,
        regions=_read_regions(connection),
        files=files,
        holds=held_faults.read(Path(connection.data_directory)),
    )
    findings = diagnosis.diagnose(observed)
    return Report(observed, findings, diagnosis.find_outage(observed, findings))


def inspect_as_observer(connection: Connection) -> Report:
    with Pool(connection, connection.observer) as pool:
        return inspect(pool, connection)


def read_files(connection: Connection) -> Files:
    directory = Path(connection.data_directory)
    # The certificates for Azure's host names are issued at every start, so they never expire before these.
    servers = map(near_expiry, directory.glob("nodes/?/pki/client.crt"))
    damaged = damage.find_in_all_pools(directory)
    return Files(
        directory,
        [*damaged, *unusable.find(directory, damaged)],
        firmware.read(directory),
        near_expiry(Path(connection.client_ca_file)),
        min(filter(None, servers), default=None),
        pool_files.recovers_disk(directory),
    )


class RecentFiles:
    """Limits how often the data directory is checked, because that reads every key and certificate."""

    def __init__(self, interval_seconds: float) -> None:
        self._interval_seconds = interval_seconds
        self._files: Files | None = None
        self._read_at = 0.0

    def read(self, connection: Connection) -> Files:
        if self._files is None or real_clock.monotonic() - self._read_at > self._interval_seconds:
            self._files = read_files(connection)
            self._read_at = real_clock.monotonic()
        return self._files


def near_expiry(certificate_file: Path) -> date | None:
    """Return a certificate's expiry date if that is near or past."""
    from cryptography import x509

    try:
        ends = x509.load_pem_x509_certificate(certificate_file.read_bytes()).not_valid_after_utc
    except (OSError, ValueError):
        return None
    if ends - datetime.fromtimestamp(real_clock.time(), UTC) > _EXPIRY_WARNING:
        return None
    return ends.date()


def controller_silent_seconds(connection: Connection) -> int | None:
    try:
        written_at = (Path(connection.fabric_controller["data_directory"]) / "status.json").lstat().st_mtime
    except (OSError, KeyError):
        return None
    return max(0, int(real_clock.time() - written_at))


def annotate_activation(
    rows: list[PartitionStatus], in_progress: dict[int, Ceremony], *, recovers_disk: bool = False
) -> None:
    """Set the ``reason`` of each inactive partition to the shares that it waits for."""
    for row in rows:
        if row.state == "PROVISIONED" and recovers_disk:
            row.reason = "waits for the lost pool's officers to recover its disk"
    for ceremony in in_progress.values():
        if ceremonies.purpose(ceremony) == "activation":
            missing = ceremony.required - ceremony.accepted
            shares = "1 more share" if missing == 1 else f"{missing} more shares"
            for row in rows:
                if row.state == "PROVISIONED":
                    row.reason = f"the security domain is downloaded; waits for {shares}"


def _read_activity(
    pool: Pool, connection: Connection, rows: list[PartitionStatus]
) -> tuple[dict[int, GetCeremonyResponse], Restore | None]:
    if connection.is_machine_directory:  # its client may only query the status
        return {}, None
    found = ceremonies.query_each(partial(pool.call, calls.get_security_domain()), ready_for_queries(rows))
    domains = {index: each for index, each in found.items() if not isinstance(each, str)}
    responded = [index for index in serving_indexes(rows) if index in domains]
    return domains, restores.active_restore(pool, responded[0]) if responded else None


def _read_regions(connection: Connection) -> region_pair.Status:
    if region_pair.is_region(connection.data_directory):
        return region_pair.RegionPair(connection.data_directory).status()
    return region_pair.Status()


def paused_processes(connection: Connection) -> Iterator[PausedProcess]:
    local = [entry for entry in connection.partitions if entry.is_here]
    if not local:
        return
    for node, process_ids in [
        *((entry.index, entry.process_ids) for entry in local),
        (local[0].index, process_facts.shared_process_ids(connection)),
    ]:
        for name, process_id in process_ids.items():
            if process_id and process_state(process_id) == "paused":
                yield PausedProcess(name, node)
