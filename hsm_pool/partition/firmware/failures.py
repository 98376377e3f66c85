"""The reasons for a failed firmware update that a partition may tell the fabric controller (guarantee G5)."""

from __future__ import annotations

from enum import Enum

from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware import canary


class Failure(Enum):
    """The members are those of mhsm.enclave.v1.FirmwareFailure, which describes them."""

    UNSPECIFIED = 0
    NO_REPOSITORY = 1
    NOT_PUBLISHED = 2
    EXPIRED = 3
    NOT_VERIFIED = 4
    BELOW_FLOOR = 5
    OLDER = 6
    SELF_TEST = 7
    CRASHED = 8
    READ_BACK = 9
    FAULTY = 10
    CHANGED = 11
    TIMED_OUT = 12
    UNREADABLE = 13
    INVALID_POLICY = 14

    def error(self, message: str) -> FirmwareRefused:
        return FirmwareRefused(message, failure=self.name)

    @staticmethod
    def of(error: FirmwareRefused) -> Failure:
        return Failure[error.metadata.get("failure", Failure.NOT_VERIFIED.name)]


def describe(fault: Failure, version: int, index: int, *, is_withdrawn: bool) -> str:
    """Return the state reason, with a remedy, of a partition whose running code has failed a check."""
    name = f"version {version}" if version else "the installed code"
    # Only a canary is withdrawn after a failed read-back.
    is_canary = is_withdrawn and fault is Failure.READ_BACK
    remedy = canary.remedy(fault.name, is_installed=not version, allows_rollback=is_canary).clause
    match fault:
        case Failure.READ_BACK:
            problem = "could not read back a write, and the write was rejected"
            if is_canary:
                remedy += f", or {canary.PATCH.clause}"
        case Failure.UNREADABLE:
            problem = "cannot read a stored version that another partition can"
        case Failure.CHANGED:
            problem = "has changed since the pool started"
        case Failure.TIMED_OUT:
            problem = "did not finish its self-test in time"
        case _:
            problem = f"failed its self-test (see nodes/{index}/firmware/self-test.txt)"
    if version and not is_withdrawn:
        remedy += "; a canary can also be rolled back once both other partitions serve"
    return f"firmware: {name} {problem}; {remedy}"
