"""Shows the officers which disk they approve, and follows the recovery that their last share starts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import asdict
from typing import Any, Final

from hsm_pool.cli.common import disk_review_text
from hsm_pool.cli.common.exit_codes import FAILED, Failure
from hsm_pool.cli.common.options import CommonOptions
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.common.terminal import warn
from hsm_pool.client.pool import Pool
from hsm_pool.client.waiting import attempts, wait_until
from hsm_pool.errors import MHSMError
from hsm_pool.limits import PARTITIONS
from mhsm.enclave.v1 import enclave_pb2
from mhsm.security_domain.v1.security_domain_pb2 import Ceremony, DiskRecovery
from security_domain.fingerprints import words_of_digest
from security_domain.submission import DISK_RECOVERY, RecoveredDisk

_POLL_SECONDS: Final = 0.5
_RECOVERY_SECONDS: Final = 3600.0
_SERVING_SECONDS: Final = 60.0
_SEQUENCES: Final = range(2**63)


def of_message(disk: DiskRecovery) -> RecoveredDisk:
    return RecoveredDisk(
        disk.pool_id,
        disk.sequence,
        disk.head_digest,
        disk.missing_sequence,
        disk.testing,
        disk.last_active_ms,
        tuple(disk.settings),
        tuple(disk.exceptions),
    )


def to_fields(ceremony: Ceremony) -> dict[str, Any]:
    """Return what a disk recovery adds to an attempt file, and to the JSON output."""
    if not ceremony.HasField("disk"):
        return {}
    return {"disk": asdict(of_message(ceremony.disk)) | {"head_digest": ceremony.disk.head_digest.hex()}}


def from_fields(attempt: Mapping[str, Any]) -> RecoveredDisk | None:
    if attempt["purpose"] != DISK_RECOVERY:
        return None
    fields = attempt["disk"]
    disk = RecoveredDisk(
        bytes.fromhex(fields["pool_id"]).hex(),
        int(fields["sequence"]),
        bytes.fromhex(fields["head_digest"]),
        int(fields["missing_sequence"]),
        bool(fields["testing"]),
        int(fields.get("last_active_ms", 0)),
        _lines(fields.get("settings", [])),
        _lines(fields.get("exceptions", [])),
    )
    if len(disk.head_digest) != 32 or not all(
        n in _SEQUENCES for n in (disk.sequence, disk.missing_sequence)
    ):
        raise ValueError("the disk's digest or sequence number is invalid")
    return disk


def _lines(value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or not all(isinstance(line, str) for line in value):
        raise ValueError("the disk's settings and exceptions must be lists of strings")
    "".join(value).encode()  # raises a ValueError for a surrogate, which the digest could not cover
    return tuple(value)


def describe_ceremony(ceremony: Ceremony) -> list[str]:
    return describe(of_message(ceremony.disk)) if ceremony.HasField("disk") else []


def describe(disk: RecoveredDisk) -> list[str]:
    lines = [
        f"this recovers a disk of pool {disk.pool_id}, up to transaction {disk.sequence}",
        f"  last change: {words_of_digest(disk.head_digest)}",
        f"  in use until: {disk_review_text.last_active(disk.last_active_ms) or 'unknown'}",
        "  any later change is lost: a key or role that was revoked after it works again",
    ]
    if disk.missing_sequence:
        lines.append(f"  the disk lacks the lost pool's transaction {disk.missing_sequence}")
    if disk.testing:
        lines.append("  the new pool has test controls, which can defeat expiry and purge protection")
    if not disk.settings:
        return [*lines, "warning: this attempt does not show the new pool's settings, which may be weaker"]
    return [*lines, *disk_review_text.lines(disk.settings, disk.exceptions)]


def submit(pool: Pool, partition: int, attempt_id: bytes, share: bytes, common: CommonOptions) -> Ceremony:
    """Submit a share. If it completes the quorum, wait for the recovery, even past the call's deadline."""
    from hsm_pool.cli.common.progress import progress_bars  # slow to import

    with progress_bars(as_json=common.as_json) as progress, ThreadPoolExecutor(1) as thread:
        watch = _Watch(pool, partition, progress)
        call = thread.submit(pool.submit_share, partition, attempt_id, share)
        while not wait([call], _POLL_SECONDS).done:
            watch.has_ended()
        try:
            return call.result()
        except MHSMError as error:
            if error.definite or watch.ceremony is None:
                raise
        wait_until(watch.has_ended, _RECOVERY_SECONDS, _POLL_SECONDS)
    with suppress(MHSMError):
        if pool.partition_status(partition).state == enclave_pb2.PARTITION_STATE_SERVING:
            watch.ceremony.complete = True
            return watch.ceremony
    hint = "if the pool is not active, start the upload again\nmhsm status"
    raise Failure("the recovery was interrupted", hint, FAILED, definite=False)


class _Watch:
    def __init__(self, pool: Pool, partition: int, progress: Callable[[str, int, int], None]) -> None:
        self._pool = pool
        self._partition = partition
        self._progress = progress
        self.ceremony: Ceremony | None = None
        """The latest status with a complete quorum."""

    def has_ended(self) -> bool:
        try:
            ceremony = self._pool.get_ceremony(self._partition)
        except MHSMError:
            return True
        if ceremony is None or ceremony.accepted < ceremony.required:
            return True
        self.ceremony = ceremony
        self._progress("recovering the disk", ceremony.disk.percent, 100)
        return False


def report(pool: Pool, disk: DiskRecovery, document: dict[str, Any], common: CommonOptions) -> None:
    from hsm_pool.cli.common import lost_access  # slow to import

    for _ in attempts(_SERVING_SECONDS):  # the partitions verify the new chain first
        if not any(_is_loading(pool, index) for index in range(PARTITIONS)):
            break
    for warning in disk.warnings:
        warn(warning)
    principals, steps = lost_access.summarize(pool, None, disk.pool_id, is_new_pool=True)
    result = {
        "objects": disk.objects,
        "warnings": list(disk.warnings),
        "principals_without_access": principals,
    }
    common.report(
        document | result,
        text=f"{document['accepted']} of {document['required']} shares: the pool has recovered "
        f"{format_count(disk.objects, 'object')}, up to transaction {disk.sequence}",
        next_steps="\n".join([*steps, "repeat any later revocation, and take a backup", "mhsm status"]),
    )


def _is_loading(pool: Pool, index: int) -> bool:
    try:
        status = pool.partition_status(index)
    except MHSMError:
        return False
    return not status.fresh and status.state != enclave_pb2.PARTITION_STATE_QUARANTINED
