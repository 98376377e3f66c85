"""Progress reports for the restore of a full backup."""

from __future__ import annotations

from typing import Any

from hsm_pool.client.builders import backup_calls
from hsm_pool.client.command_lines import Placeholder, words
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.status.findings import Manual, Step
from mhsm.backup.v1 import backup_pb2

_FINISHED = {backup_pb2.RESTORE_PHASE_DONE, backup_pb2.RESTORE_PHASE_CANCELLED}
_REPLACING = {backup_pb2.RESTORE_PHASE_REMOVING, backup_pb2.RESTORE_PHASE_PLACING}


def active_restore(pool: Pool, partition: int | None = None) -> backup_pb2.Restore | None:
    """Return the restore in progress, or None if there is none or the query fails."""
    try:
        state = pool.call(backup_calls.get_restore(), partition)
    except MHSMError:
        return None
    return None if state is None or is_finished(state) else state


def is_finished(state: backup_pb2.Restore) -> bool:
    return state.phase in _FINISHED


def phase(state: backup_pb2.Restore) -> str:
    return backup_pb2.RestorePhase.Name(state.phase).removeprefix("RESTORE_PHASE_").lower()


def to_document(state: backup_pb2.Restore) -> dict[str, Any]:
    return {
        "restore_id": state.restore_id,
        "phase": phase(state),
        "parts": state.parts,
        "parts_staged": len(state.staged_parts),
        "records_left": state.records_left,
    }


def status_line(state: backup_pb2.Restore) -> str:
    progress = f"{len(state.staged_parts)} of {state.parts} parts staged"
    if state.phase != backup_pb2.RESTORE_PHASE_STAGING:
        progress = f"{phase(state)}, {state.records_left} records left"
    effect = "no key is served" if state.phase in _REPLACING else "no key can be changed"
    return f"a restore is in progress ({progress}): {effect} until it is over"


def steps(state: backup_pb2.Restore, location: str = "", *options: str) -> tuple[Step, ...]:
    """Suggest resuming or canceling an uncommitted restore. A committed one finishes by itself."""
    if state.phase != backup_pb2.RESTORE_PHASE_STAGING:
        return (Step(words("mhsm backup status"), manual=Manual.WAIT),)
    # Nothing is replaced before the commit, so a cancellation keeps the pool's keys.
    # Only a person knows whether a client is still uploading the parts.
    cancel = words("mhsm backup cancel")
    resume = words("mhsm backup restore --from {} {}", location or Placeholder("BACKUP"), options)
    return (
        Step(cancel, "if the restore was interrupted, to keep the pool's keys:", manual=Manual.REVIEW),
        Step(resume, "to replace them:", manual=Manual.REVIEW, discards_data=True),
    )
