"""Handlers for the digest, sign, verify, encrypt, decrypt and random number functions."""

from __future__ import annotations

from collections.abc import Callable

from hsm_pool import limits
from hsm_pool.pkcs11 import operations, restrictions
from hsm_pool.pkcs11.application import Application, Session
from hsm_pool.pkcs11.constants import MechanismFlag, ReturnValue
from hsm_pool.pkcs11.encoding import EMPTY, RequestedMechanism, Space
from hsm_pool.pkcs11.mechanisms import require_mechanism
from hsm_pool.pkcs11.objects import TokenObject
from hsm_pool.pkcs11.operations import Active, Operation
from hsm_pool.pkcs11.refusals import Refused

RANDOM_BYTES_MAX = 64 * 1024


def _begin(
    session: Session, name: str, mechanism: RequestedMechanism, begin: Callable[[], Operation]
) -> tuple[()]:
    if mechanism.cancels:
        session.operations.pop(name, None)
        return ()
    if name in session.operations:
        raise Refused(ReturnValue.OPERATION_ACTIVE)
    require_mechanism(mechanism.number, MechanismFlag[name.upper()])
    session.operations[name] = Active(begin())
    return ()


def _begin_with_key(
    application: Application,
    session: int,
    name: str,
    mechanism: RequestedMechanism,
    key: int,
    begin: Callable[[Session, TokenObject], Operation],
) -> tuple[()]:
    own = application.session(session)

    def begin_() -> Operation:
        return begin(own, application.key(own, key, mechanism.number, ReturnValue.KEY_HANDLE_INVALID))

    return _begin(own, name, mechanism, begin_)


def _run_step(
    session: Session, name: str, do: Callable[[Active], bytes | Space], *, ends: bool
) -> tuple[bytes | Space]:
    """Run one step of a cryptographic operation that is in progress in a session.

    ``name`` selects the operation, for example signing. If the step raises an error, the operation ends. If
    ``ends`` is true, the operation also ends when the step succeeds, unless the step only reported the
    required buffer size.
    """
    active = session.operations.get(name)
    if active is None:
        raise Refused(ReturnValue.OPERATION_NOT_INITIALIZED)
    try:
        result = do(active)
    except Exception:
        session.operations.pop(name, None)
        raise
    if ends and not isinstance(result, Space):
        session.operations.pop(name, None)
    return (result,)


def digest_init(application: Application, session: int, mechanism: RequestedMechanism) -> tuple[()]:
    own = application.session(session)
    return _begin(own, "digest", mechanism, lambda: operations.start_digest(mechanism))


def digest(application: Application, session: int, text: bytes, space: int) -> tuple[bytes | Space]:
    return _run_step(
        application.session(session), "digest", lambda active: active.run_once(text, space), ends=True
    )


def digest_update(application: Application, session: int, part: bytes) -> tuple[()]:
    _run_step(application.session(session), "digest", lambda active: active.update(part, None), ends=False)
    return ()


def digest_final(application: Application, session: int, space: int) -> tuple[bytes | Space]:
    return _run_step(application.session(session), "digest", lambda active: active.finish(space), ends=True)


def sign_init(application: Application, session: int, mechanism: RequestedMechanism, key: int) -> tuple[()]:

    def begin(own: Session, found: TokenObject) -> Operation:
        return operations.start_sign(application.user(own).signatures, found, mechanism)

    return _begin_with_key(application, session, "sign", mechanism, key, begin)


def sign(application: Application, session: int, text: bytes, space: int) -> tuple[bytes | Space]:
    return _run_step(
        application.session(session), "sign", lambda active: active.run_once(text, space), ends=True
    )


def sign_update(application: Application, session: int, part: bytes) -> tuple[()]:
    _run_step(application.session(session), "sign", lambda active: active.update(part, None), ends=False)
    return ()


def sign_final(application: Application, session: int, space: int) -> tuple[bytes | Space]:
    return _run_step(application.session(session), "sign", lambda active: active.finish(space), ends=True)


def verify_init(application: Application, session: int, mechanism: RequestedMechanism, key: int) -> tuple[()]:

    def begin(own: Session, found: TokenObject) -> Operation:
        return operations.start_verify(found, mechanism, lambda: own.signature)

    return _begin_with_key(application, session, "verify", mechanism, key, begin)


def verify(application: Application, session: int, text: bytes, signature: bytes) -> tuple[()]:
    own = application.session(session)
    own.signature = signature
    _run_step(own, "verify", lambda active: active.run_once(text, None), ends=True)
    return ()


def verify_update(application: Application, session: int, part: bytes) -> tuple[()]:
    _run_step(application.session(session), "verify", lambda active: active.update(part, None), ends=False)
    return ()


def verify_final(application: Application, session: int, signature: bytes) -> tuple[()]:
    own = application.session(session)
    own.signature = signature
    _run_step(own, "verify", lambda active: active.finish(None), ends=True)
    return ()


def encrypt_init(
    application: Application, session: int, mechanism: RequestedMechanism, key: int
) -> tuple[()]:

    def begin(own: Session, found: TokenObject) -> Operation:
        restrictions.check_dates(found)
        return operations.start_encrypt(application.user(own).pool, found, mechanism)

    return _begin_with_key(application, session, "encrypt", mechanism, key, begin)


def encrypt(application: Application, session: int, text: bytes, space: int) -> tuple[bytes | Space]:
    return _run_step(
        application.session(session), "encrypt", lambda active: active.run_once(text, space), ends=True
    )


def encrypt_update(application: Application, session: int, part: bytes, space: int) -> tuple[bytes | Space]:
    return _run_step(
        application.session(session), "encrypt", lambda active: active.update(part, space), ends=False
    )


def encrypt_final(application: Application, session: int, space: int) -> tuple[bytes | Space]:
    return _run_step(application.session(session), "encrypt", lambda active: active.finish(space), ends=True)


def decrypt_init(
    application: Application, session: int, mechanism: RequestedMechanism, key: int
) -> tuple[()]:

    def begin(own: Session, found: TokenObject) -> Operation:
        return operations.start_decrypt(application.user(own).pool, found, mechanism)

    return _begin_with_key(application, session, "decrypt", mechanism, key, begin)


def decrypt(application: Application, session: int, text: bytes, space: int) -> tuple[bytes | Space]:
    return _run_step(
        application.session(session), "decrypt", lambda active: active.run_once(text, space), ends=True
    )


def decrypt_update(application: Application, session: int, part: bytes, space: int) -> tuple[bytes | Space]:
    return _run_step(
        application.session(session), "decrypt", lambda active: active.update(part, space), ends=False
    )


def decrypt_final(application: Application, session: int, space: int) -> tuple[bytes | Space]:
    return _run_step(application.session(session), "decrypt", lambda active: active.finish(space), ends=True)


def seed_random(application: Application, session: int, _: bytes) -> tuple[()]:
    application.session(session)
    raise Refused(ReturnValue.RANDOM_SEED_NOT_SUPPORTED)


def generate_random(application: Application, session: int, count: int) -> tuple[bytes]:
    """Handle C_GenerateRandom. The bytes come from the pool, so the caller must be logged in."""
    own = application.session(session)
    if count == EMPTY:
        count = 0
    if count > RANDOM_BYTES_MAX:
        raise Refused(ReturnValue.ARGUMENTS_BAD)
    pool = application.user(own).pool
    step = limits.RANDOM_BYTES_MAX
    return (b"".join(pool.random_bytes(min(step, count - at)) for at in range(0, count, step)),)
