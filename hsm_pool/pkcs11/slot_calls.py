"""Handlers for the general-purpose, slot and token functions."""

from __future__ import annotations

from typing import Final

from hsm_pool.pkcs11 import mechanisms, pins
from hsm_pool.pkcs11.application import Application
from hsm_pool.pkcs11.constants import (
    SLOT_TOKEN_PRESENT,
    UNAVAILABLE,
    ReturnValue,
    TokenFlag,
)
from hsm_pool.pkcs11.encoding import Space
from hsm_pool.pkcs11.refusals import Refused

_HANDSHAKE: Final = b"PRIVATE-GNOME-KEYRING-PKCS11-PROTOCOL-V-1"
_MANUFACTURER: Final = "Managed HSM pool simulator"
_VERSION: Final = (1, 0)
_CRYPTOKI: Final = (2, 40)
_FLAGS: Final = (
    TokenFlag.RNG | TokenFlag.LOGIN_REQUIRED | TokenFlag.USER_PIN_INITIALIZED | TokenFlag.TOKEN_INITIALIZED
)


def initialize(application: Application, handshake: bytes, _: int, __: bytes) -> tuple[()]:
    if handshake != _HANDSHAKE:
        raise Refused(ReturnValue.GENERAL_ERROR)
    application.initialized = True
    return ()


def finalize(application: Application) -> tuple[()]:
    application.close_all()
    application.initialized = False
    return ()


def get_info(_: Application) -> tuple[object, ...]:
    return _CRYPTOKI, _padded(_MANUFACTURER, 32), 0, _padded(_MANUFACTURER, 32), _VERSION


def get_slot_list(application: Application, with_token: int, space: int) -> tuple[object]:
    """Handle C_GetSlotList. While the pool is unreachable, there is one slot without a token."""
    slots = [token.slot for token in application.tokens.all()]
    return (numbers(slots or ([] if with_token else [0]), space),)


def get_slot_info(application: Application, slot: int) -> tuple[object, ...]:
    token = application.tokens.at(slot, refresh=False)
    text = f"vault {token.vault}" if token.vault else "Managed HSM"
    flags = SLOT_TOKEN_PRESENT if application.tokens.all(refresh=False) else 0
    return _padded(text, 64), _padded(_MANUFACTURER, 32), flags, _VERSION, _VERSION


def get_token_info(application: Application, slot: int) -> tuple[object, ...]:
    token, sessions = application.tokens.at(slot, refresh=False), application.sessions_at(slot)
    if not application.tokens.all(refresh=False):
        raise Refused(ReturnValue.TOKEN_NOT_PRESENT)
    return (
        _padded(token.label, 32),
        _padded(_MANUFACTURER, 32),
        _padded("vault" if token.vault else "Managed HSM", 16),
        _padded(token.serial, 16),
        _FLAGS,
        0,  # CK_EFFECTIVELY_INFINITE
        len(sessions),
        0,
        sum(session.writes for session in sessions),
        pins.LENGTH_MAX,
        1,
        *([UNAVAILABLE] * 4),
        _VERSION,
        _VERSION,
        _padded("", 16),
    )


def get_mechanism_list(application: Application, slot: int, space: int) -> tuple[object]:
    application.tokens.at(slot, refresh=False)
    return (numbers(list(mechanisms.INFORMATION), space),)


def get_mechanism_info(application: Application, slot: int, mechanism: int) -> tuple[int, int, int]:
    application.tokens.at(slot, refresh=False)
    if mechanism not in mechanisms.INFORMATION:
        raise Refused(ReturnValue.MECHANISM_INVALID)
    return mechanisms.INFORMATION[mechanism]


def numbers(found: list[int], space: int) -> list[int] | Space:
    """Return ``found`` if it fits in the caller's buffer of ``space`` items, or else the required size."""
    return found if len(found) <= space else Space(len(found))


def _padded(text: str, width: int) -> bytes:
    return text.encode()[:width].ljust(width)
