"""The reasons for a failed firmware update that a partition may tell the fabric controller (guarantee G5)."""

from __future__ import annotations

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

    def error(self, message: str) -> FirmwareRefused:
        return FirmwareRefused(message, failure=self.name)

    @staticmethod
    def of(error: FirmwareRefused) -> Failure:
        return Failure[error.metadata.get("failure", Failure.NOT_VERIFIED.name)]
