"""Handlers for the session management and login functions."""

from __future__ import annotations

from typing import Final

from hsm_pool.common.secret import SecretBytes
from hsm_pool.pkcs11.application import Application
from hsm_pool.pkcs11.constants import (
    FIND_OBJECTS,
    SESSION_READ_WRITE,
    SESSION_SERIAL,
    USER,
    MechanismFlag,
    ReturnValue,
)
from hsm_pool.pkcs11.refusals import Refused

_LOGGED_IN: Final = 1
_WRITES: Final = 2
"""The offsets that are added to CKS_RO_PUBLIC_SESSION (0) to compute a session's state."""
_LOGIN_ERRORS: Final = {
    0: ReturnValue.PIN_INCORRECT,  # CKU_SO: security officers use ceremonies and have no PIN
    2: ReturnValue.OPERATION_NOT_INITIALIZED,  # CKU_CONTEXT_SPECIFIC: no operation needs its own PIN
}
"""The return value of C_Login for user types other than CKU_USER."""


def open_session(application: Application, slot: int, flags: int) -> tuple[int]:
    if not flags & SESSION_SERIAL:
        raise Refused(ReturnValue.SESSION_PARALLEL_NOT_SUPPORTED)
    return (application.open(application.tokens.at(slot), writes=bool(flags & SESSION_READ_WRITE)),)


def close_session(application: Application, session: int) -> tuple[()]:
    application.close(session)
    return ()


def close_all_sessions(application: Application, slot: int) -> tuple[()]:
    application.close_all(application.tokens.at(slot).slot)
    return ()


def get_session_info(application: Application, session: int) -> tuple[int, int, int, int]:
    own = application.session(session)
    state = _LOGGED_IN * application.is_logged_in(own.token) + _WRITES * own.writes
    return own.token.slot, state, SESSION_SERIAL | SESSION_READ_WRITE * own.writes, 0


def session_cancel(application: Application, session: int, flags: int) -> tuple[()]:
    """Handle C_SessionCancel (PKCS #11 3.0), which Java calls before it restarts an operation."""
    own = application.session(session)
    for name in list(own.operations):
        if flags & MechanismFlag[name.upper()].value:
            own.operations.pop(name, None)
    if flags & FIND_OBJECTS:
        own.found = None
    return ()


def login(application: Application, session: int, user: int, pin: SecretBytes) -> tuple[()]:
    own = application.session(session)
    if user != USER:
        raise Refused(_LOGIN_ERRORS.get(user, ReturnValue.USER_TYPE_INVALID))
    application.login(own.token, pin)
    return ()


def logout(application: Application, session: int) -> tuple[()]:
    application.logout(application.session(session).token)
    return ()
