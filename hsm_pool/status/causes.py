"""Finds the typed cause of a partition's state, also if its firmware reports only text."""

from __future__ import annotations

import re
from typing import Final

from hsm_pool.common.health.fault_cause import FaultCause
from mhsm.enclave.v1 import enclave_pb2
from mhsm.pool.v1 import pool_pb2

_RELEASED_REASONS: Final = {
    re.compile("firmware: "): FaultCause.FAULTY_FIRMWARE,
    re.compile(
        r"a record of transaction \d+ cannot be read although it matches"
    ): FaultCause.UNREADABLE_RECORD,
    re.compile("the store was rolled back"): FaultCause.STORE_ROLLED_BACK,
    re.compile("the store does not contain the head"): FaultCause.STORE_ROLLED_BACK,
    re.compile("this partition runs firmware below"): FaultCause.FIRMWARE_BELOW_FLOOR,
}
"""How the reasons of release 1.4 and earlier begin. The rest of a reason may quote a tampered store."""


def cause_of(status: pool_pb2.GetPartitionStatusResponse) -> str:
    """Return the name of a Cause or FaultCause, or "" if there is none or only newer code knows it."""
    if status.state_cause:
        names: dict[int, str] = {number: name for name, number in pool_pb2.StateCause.items()}
        return names.get(status.state_cause, "").removeprefix("STATE_CAUSE_")
    if status.HasField("fault_cause"):
        names = {number: name for name, number in pool_pb2.FaultCause.items() if number}
        return names.get(status.fault_cause, "").removeprefix("FAULT_CAUSE_")
    return _translate_released_reason(status)


def _translate_released_reason(status: pool_pb2.GetPartitionStatusResponse) -> str:
    for pattern, cause in _RELEASED_REASONS.items():
        if pattern.match(status.state_reason):
            return cause
    if status.state == enclave_pb2.PARTITION_STATE_QUARANTINED:
        return FaultCause.TAMPERED
    return ""
