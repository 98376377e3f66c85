"""A host's view of an HSM whose LMK the test knows, either in memory or on a pool."""

from __future__ import annotations

from collections.abc import Callable

from hsm_pool.partition.payment.crypto.ciphers import Algorithm, CipherKey, to_hex, xor
from hsm_pool.partition.payment.crypto.keys import Attributes, Key
from hsm_pool.partition.payment.fraud import FraudDetector
from hsm_pool.partition.payment.handlers import dispatch
from hsm_pool.partition.payment.handlers.session import Device, Session
from hsm_pool.partition.payment.lmks import KeyBlockLmk, State, VariantLmk
from hsm_pool.partition.payment.protocol import messages

ACTIVITIES = ("generate", "form", "import", "export")
PAN = "4761739001010119"
ACCOUNT = PAN[-13:-1]
TABLE = "0123456789012345"


class Hsm:
    """Sends requests, and encrypts the test's clear keys under the LMK."""

    def __init__(self, exchange: Callable[[str], str], lmk: KeyBlockLmk) -> None:
        self.exchange, self.lmk = exchange, lmk

    def code(self, request: str) -> str:
        """Return the error code of a request."""
        return self.exchange(request)[2:4]

    def ask(self, request: str, code: str = "00") -> dict[str, str]:
        """Check the error code, and return the response's fields as the command table describes them."""
        response, values = self.exchange(request), {}
        assert response[:4] == messages.response_code(request[:2]) + code
        messages.read_request(request, values)
        return messages.read_response(response, values)

    def key(self, material: str, usage: str, algorithm: str = "T", **attributes: str) -> str:
        """Return the key block of a hexadecimal key."""
        key = Key(Algorithm(algorithm), bytes.fromhex(material), Attributes(usage, **attributes))
        return self.lmk.encrypt_key(key)

    def clear(self, block: str) -> str:
        """Return the hexadecimal key in a key block."""
        return to_hex(self.lmk.decrypt_key(block, "FFF").material)


class MemoryHsm(Hsm):
    """The handlers without a pool. LMK 00 and 02 use key blocks; with ``test``, 01 is the variant LMK."""

    def __init__(
        self, *, test: bool = True, activities: tuple[str, ...] = ACTIVITIES, failures_max: int = 10**6
    ) -> None:
        super().__init__(self._run, KeyBlockLmk(0, bytes(range(32)), test=test))
        lmks = [self.lmk, *([VariantLmk(1)] if test else []), KeyBlockLmk(2, bytes(range(1, 33)), test=test)]
        until = {(lmk.id, activity): 1_000 for lmk in lmks for activity in activities}
        self.state = State({lmk.id: lmk for lmk in lmks}, {}, until, "")
        self.now_ms = 0
        self._device = Device("000000000000", lambda: self.now_ms, FraudDetector(failures_max))

    def _run(self, request: str) -> str:
        return dispatch.run(Session(self._device, self.state, {}), request)[0]


def variant_key(material: str, key_type: str) -> str:
    """Return a hexadecimal key encrypted under the variant LMK."""
    return VariantLmk(1).encrypt_key(Key(Algorithm.TDES, bytes.fromhex(material), None, key_type))


def raw(digits: str) -> str:
    """Return hexadecimal digits as a binary field."""
    return bytes.fromhex(digits).decode("latin-1")


def iso_0(key: CipherKey, pin: str, account: str = ACCOUNT) -> str:
    """Return an encrypted PIN block of format 0, as a terminal would."""
    field = bytes.fromhex(f"0{len(pin):X}{pin}".ljust(16, "F"))
    return to_hex(key.encrypt(xor(field, bytes.fromhex("0000" + account))))
