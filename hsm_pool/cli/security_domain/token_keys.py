"""Logs in to an officer's PKCS #11 token. Importing this module requires the extra "pkcs11"."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import pkcs11
from pkcs11 import Attribute, KeyType, ObjectClass, TokenFlag

from hsm_pool.cli.security_domain.token_errors import REMOVED, TokenFailed, errors_for
from hsm_pool.cli.security_domain.token_rsa import TokenKey
from hsm_pool.cli.security_domain.token_selection import found_token, select_key, token_name
from hsm_pool.cli.security_domain.token_uri import TokenUri
from security_domain.errors import KeyUnavailable, TokenMissing
from security_domain.secret import Secret


class Token:
    """The one token that a URI selects. Finding it needs no PIN. Every failure raises KeyUnavailable.

    A module serves one of these objects at a time: do not create or use another while a key is open.
    """

    def __init__(self, uri: TokenUri) -> None:
        self.uri = uri
        with found_token(uri) as token:
            self.name = token_name(token)
            flags = token.flags
        self.needs_pin = bool(flags & TokenFlag.LOGIN_REQUIRED)
        self.had_wrong_pin = bool(flags & TokenFlag.USER_PIN_COUNT_LOW)
        self.is_final_try = bool(flags & TokenFlag.USER_PIN_FINAL_TRY)
        if flags & TokenFlag.USER_PIN_LOCKED:
            with errors_for(self.name):
                raise pkcs11.PinLocked

    def public_moduli(self) -> set[int]:
        """Return the moduli of the RSA public keys that the token shows without a PIN."""
        template = {Attribute.CLASS: ObjectClass.PUBLIC_KEY, Attribute.KEY_TYPE: KeyType.RSA}
        with self._same_token() as token, suppress(pkcs11.PKCS11Error), token.open() as session:
            return {int.from_bytes(key[Attribute.MODULUS]) for key in list(session.get_objects(template))}
        return set()

    @contextmanager
    def open_key(self, pin: Secret | None) -> Iterator[TokenKey]:
        """Log in, and yield the key that the URI selects."""
        with ExitStack() as session:

            def connect() -> Any:
                session.close()
                with self._explained(session):
                    return session.enter_context(self._key_in_session(pin))

            yield TokenKey(self.name, self.uri.module_path, pin, connect, lambda: self._explained(session))

    @contextmanager
    def _explained(self, session: ExitStack) -> Iterator[None]:
        """Convert PKCS #11 errors. After one without a cause, end the session and look for the token."""
        try:
            with errors_for(self.name):
                yield
        except TokenFailed:
            session.close()
            if self._is_present():
                raise
            raise self._removed() from None

    def _is_present(self) -> bool:
        with suppress(KeyUnavailable), self._same_token():
            return True
        return False

    def _removed(self) -> KeyUnavailable:
        cause, remedy = REMOVED
        return KeyUnavailable(f"{self.name}: {cause}", remedy)

    @contextmanager
    def _same_token(self) -> Iterator[Any]:
        with ExitStack() as stack:
            try:
                token = stack.enter_context(found_token(self.uri))
            except TokenMissing:
                raise self._removed() from None
            if token_name(token) != self.name:  # cards can be swapped while a prompt waits
                raise KeyUnavailable(f"{self.name} was replaced by {token_name(token)}; the PIN was not sent")
            yield token

    @contextmanager
    def _key_in_session(self, pin: Secret | None) -> Iterator[Any]:
        with self._same_token() as token:
            try:
                session = token.open(user_pin=pin.reveal().decode() if pin else None)
            except pkcs11.UserAlreadyLoggedIn:  # some modules share a login among programs
                session = token.open()
            except pkcs11.ArgumentsBad:  # from ykcs11; the PIN is the only argument that can be wrong
                raise pkcs11.PinLenRange from None
            try:
                yield select_key(session, self.uri)
            finally:
                with suppress(pkcs11.PKCS11Error):  # the officer may have removed the card already
                    session.close()
