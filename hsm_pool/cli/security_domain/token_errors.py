"""Explains PKCS #11 errors to an officer."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pkcs11

from security_domain.errors import KeyUnavailable, WrongPin

REMOVED = ("the token was removed", "insert it, and run the command again")
_WRONG_PIN = (
    "the PIN is wrong; it was tried once",
    "check the PIN first: most cards lock after three failures",
)
_PIN_CAUSES = {
    pkcs11.PinIncorrect: _WRONG_PIN,
    pkcs11.PinInvalid: _WRONG_PIN,
    pkcs11.PinLenRange: ("the PIN has the wrong length", "a PIV card's PIN has 6 to 8 characters"),
}
_UNSUITABLE_KEY = ("the token cannot use this key", "an officer's key must be RSA, and decrypt and sign")
_CAUSES = {
    pkcs11.PinLocked: ("the PIN is locked", "unlock it with the token's PUK or security officer PIN"),
    pkcs11.PinExpired: ("the PIN has expired", "change it with the token's own tools"),
    pkcs11.UserPinNotInitialized: ("no PIN is set", "set one with the token's own tools"),
    pkcs11.DeviceRemoved: REMOVED,
    pkcs11.TokenNotPresent: REMOVED,
    pkcs11.KeySizeRange: _UNSUITABLE_KEY,
    pkcs11.KeyTypeInconsistent: _UNSUITABLE_KEY,
}


class TokenFailed(KeyUnavailable):
    """The module's error code names no cause. Modules also report a removed card in this way."""


@contextmanager
def errors_for(subject: str) -> Iterator[None]:
    """Raise KeyUnavailable for a PKCS #11 error, with ``subject`` at the start of the message."""
    try:
        yield
    except pkcs11.PKCS11Error as error:
        for kind, causes in ((WrongPin, _PIN_CAUSES), (KeyUnavailable, _CAUSES)):
            if type(error) in causes:
                cause, remedy = causes[type(error)]
                raise kind(f"{subject}: {cause}", remedy) from None
        raise TokenFailed(
            f"{subject}: the token failed or denied the request ({str(error) or type(error).__name__})",
            "if the key needs a touch, touch the token in time; otherwise reconnect it, and try again",
        ) from None
