"""The reasons for a failed firmware update that a partition may tell the fabric controller (guarantee G5)."""

from __future__ import annotations

import re
from enum import Enum

from hsm_pool.errors import FirmwareRefused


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

    def error(self, message: str) -> FirmwareRefused:
        return FirmwareRefused(message, failure=self.name)

    @staticmethod
    def of(error: FirmwareRefused) -> Failure:
        return Failure[error.metadata.get("failure", Failure.NOT_VERIFIED.name)]

    @staticmethod
    def of_report(report: str) -> Failure:
        """Classify a self-test's report. A timeout ends the test, so any wrong result comes before it."""
        if report.partition("\n")[0].endswith("did not finish in time"):
            return Failure.TIMED_OUT
        return Failure.SELF_TEST


PATCH_REMEDY = "fix the code, and run mhsm firmware release and mhsm fabric patch"
RESTART_REMEDY = "restore or fix the installed code, and run mhsm down and mhsm up"
_UNREADABLE_RECORD = re.compile(
    r"a record of transaction \d+ cannot be read although it matches the hash chain, so the "
    r"firmware that wrote it or this partition's firmware is faulty"
)


def is_unreadable_record(reason: str) -> bool:
    """Return whether a quarantine's reason is an authentic record that the code cannot decode.

    The whole reason must match, because the reason for a tampering quarantine may quote the store.
    """
    return _UNREADABLE_RECORD.fullmatch(reason) is not None


def describe(fault: Failure, version: int, index: int, *, is_withdrawn: bool) -> str:
    """Return the state reason, with a remedy, of a partition whose running code has failed a check."""
    name = "the installed code"
    remedy = RESTART_REMEDY
    if version:
        name = f"version {version}"
        remedy = PATCH_REMEDY
    match fault:
        case Failure.READ_BACK:
            problem = "could not read back a write, and the write was rejected"
            if is_withdrawn:
                remedy = f"run mhsm fabric rollback, or {remedy}"
            elif version:
                remedy += "; a canary can also be rolled back once both other partitions serve"
        case Failure.CHANGED:
            problem = "has changed since the pool started"
        case Failure.TIMED_OUT:
            problem = "did not finish its self-test in time"
            remedy = "on a slow machine, run mhsm down and mhsm up --start-timeout 600"
        case _:
            problem = f"failed its self-test (see nodes/{index}/firmware/self-test.txt)"
    return f"firmware: {name} {problem}; {remedy}"
