"""The typed causes of a partition's quarantine. Logic uses these, and never the text of the reason."""

from __future__ import annotations

from enum import StrEnum


class FaultCause(StrEnum):
    """The members are those of mhsm.pool.v1.FaultCause, which describes them."""

    TAMPERED = "TAMPERED"
    STORE_ROLLED_BACK = "STORE_ROLLED_BACK"
    UNREADABLE_RECORD = "UNREADABLE_RECORD"
    FAULTY_FIRMWARE = "FAULTY_FIRMWARE"
    FIRMWARE_BELOW_FLOOR = "FIRMWARE_BELOW_FLOOR"
    WRONG_BACKUP_KEY = "WRONG_BACKUP_KEY"
    STORE_FORKED = "STORE_FORKED"
