"""The two-character result codes that the Payment HSM returns in responses to payShield host commands."""

from __future__ import annotations

from enum import StrEnum
from typing import Self


class Code(StrEnum):
    OK = "00", "no error"
    NOT_VERIFIED = "01", "verification failed; in A6 a warning that the key's parity was corrected"
    WARNING = "02", "in DA, DE, EA and EE success with a double-length PVK; in M0 to M8 an invalid mode"
    KEY_TYPE = "04", "the key type is unknown or does not fit the command"
    FIRST_KEY_PARITY = "10", "the first key has a parity error, usually because it is of another type"
    SECOND_KEY_PARITY = "11", "a later key has a parity error, usually because it is of another type"
    NO_LMK = "13", "the pool has no such LMK"
    PIN_UNDER_LMK = "14", "the PIN was not encrypted under this LMK for this account"
    MALFORMED = "15", "the request is malformed"
    NOT_AUTHORIZED = "17", "the host has no role, or the officers have not authorized the activity"
    PIN_BLOCK = "20", "the decrypted PIN block is invalid"
    ACCOUNT = "22", "the account number would change, or format 48 lacks the whole number"
    PIN_FORMAT = (
        "23",
        "the PIN block format is unsupported, does not fit the key, or is not a permitted target",
    )
    PIN_LENGTH = "24", "the PIN has fewer than 4 digits or more than the maximum"
    DECIMALIZATION_TABLE = "25", "the decimalization table is weak, or is not encrypted under the live LMK"
    KEY_SCHEME = "26", "the key scheme is not supported here"
    KEY_LENGTH = "27", "the key has single length, or a length that the algorithm does not accept"
    FRAUD = "39", "too many PIN verifications have failed"
    UNAVAILABLE = "41", "the partition cannot serve the request: reconnect and retry"
    UNSUPPORTED = "68", "the command or option is not supported"
    EQUAL_HALVES = "75", "the key has equal parts, so it is only as strong as single DES"
    PUBLIC_KEY = "76", "the RSA public key or its length is invalid"
    DATA_LENGTH = "80", "the data length is invalid"
    CHECK_LENGTH = "81", "the PIN or offset is shorter than the check length"
    KEY_BLOCK_FORMAT = "83", "the key block is malformed"
    LMK_SCHEME = "A1", "the request mixes the variant and key block schemes"
    LMK_MISMATCH = "A2", "the request mixes two LMKs"
    KEY_BLOCK_MAC = "A4", "the key block fails authentication"
    KEY_USAGE = "A6", "the key usage does not fit the command"
    ALGORITHM = "A7", "the key's algorithm does not fit the command"
    MODE_OF_USE = "A8", "the mode of use does not allow the operation"
    KEY_VERSION = "A9", "a component is used as a key, or a key as a component"
    EXPORTABILITY = "AA", "the key's exportability does not allow the operation"
    OPTIONAL_BLOCK_COUNT = "AB", "optional blocks cannot be added to a key block"
    OPTIONAL_BLOCK = "AC", "the key block has a proprietary optional block"
    COMPONENTS = "B5", "the components are repeated or have different attributes"
    WRAPPING_KEY = "BB", "the wrapping key is weaker than the key, or does not fit the key block version"

    meaning: str

    def __new__(cls, code: str, meaning: str = "") -> Self:
        member = str.__new__(cls, code)
        member._value_, member.meaning = code, meaning
        return member


class Rejected(Exception):
    """Raised to reject a host command. It holds only a result code, so it cannot leak a PIN or a key."""

    def __init__(self, code: Code) -> None:
        super().__init__(code.meaning)
        self.code = code
