"""payShield host commands, through their handlers, and the TR-31 blocks that partners send."""

from __future__ import annotations

from hsm_pool.partition.payment.crypto.ciphers import Algorithm, tdes
from hsm_pool.partition.payment.crypto.key_blocks import Protection
from hsm_pool.partition.payment.crypto.keys import Attributes, Key
from hsm_pool.partition.payment.error_codes import Rejected
from tests.fuzz.target import Parser, Target
from tests.integration.payment.hsm import MemoryHsm
from tests.integration.payment.requests import valid_requests

_HSM = MemoryHsm()
_ZONE = Protection(tdes(bytes(range(16))), "B")
_KEY = Key(
    Algorithm.TDES, bytes(range(16, 32)), Attributes("P0", optional_blocks=(("KS", "1" * 300), ("KC", "00")))
)


def _command(data: bytes) -> None:
    """Run a command, which must return an error code instead of raising. Key generation is slow by design."""
    if not data.startswith(b"EI"):
        _HSM.exchange(data.decode("latin-1"))


TARGET = Target(
    "payShield host commands and TR-31 key blocks",
    [
        Parser(
            "host command",
            _command,
            (),
            lambda: [request.encode("latin-1") for request in valid_requests(_HSM)],
            bytes_max=32 * 1024,
        ),
        Parser(
            "key block",
            lambda data: _ZONE.unwrap(data.decode("latin-1")),
            (Rejected,),
            lambda: [_ZONE.wrap(_KEY).encode()],
        ),
    ],
)
