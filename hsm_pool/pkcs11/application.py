"""The state of one connected application: its sessions, logins and object handles."""

from __future__ import annotations

import itertools
import threading
from collections import deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

from hsm_pool.client.transport.retry import retriable
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import MHSMError
from hsm_pool.pkcs11.constants import ReturnValue
from hsm_pool.pkcs11.objects import TokenObject
from hsm_pool.pkcs11.operations import Active
from hsm_pool.pkcs11.refusals import Refused
from hsm_pool.pkcs11.restrictions import check_mechanism
from hsm_pool.pkcs11.tokens import Token, Tokens
from hsm_pool.pkcs11.user import User

SESSIONS_MAX: Final = 10_000
SESSION_OBJECTS_MAX: Final = 10_000
SESSION_OBJECT_BYTES_MAX: Final = 2 * 1024 * 1024
"""Maximum size of a session object. These are held in memory, and some programs store 1 MiB in one."""
OBJECTS_MAX: Final = 200_000
"""Maximum number of object handles per application. Listing a full vault takes 75,000 handles."""


@dataclass(slots=True, eq=False)
class Session:
    token: Token
    writes: bool
    operations: dict[str, Active] = field(default_factory=dict)
    """The active operations, keyed by name ("sign", "digest" and so on)."""
    signature: bytes = b""
    """The signature that the active verify operation checks."""
    found: deque[int] | None = None
    """The handles that the active search has not returned yet; None if there is no search."""
    handles: set[int] = field(default_factory=set)
    """The handles of the session objects that this session created."""


class Application:
    """The PKCS #11 state of one process. Its threads may call concurrently, each in its own session."""

    def __init__(self, tokens: Tokens) -> None:
        self.tokens = tokens
        self.initialized = False
        self.client_version = 0
        """The highest protocol version that the application's p11-kit announced. It selects the encoding."""
        self.sessions: dict[int, Session] = {}
        self._users: dict[int, User] = {}
        self._objects: dict[int, tuple[int, TokenObject]] = {}
        """Maps each handle to its slot and object."""
        self._handles: dict[str, int] = {}
        self._numbers = itertools.count(1)
        self._lock = threading.Lock()

    def open(self, token: Token, *, writes: bool) -> int:
        if len(self.sessions) >= SESSIONS_MAX:
            raise Refused(ReturnValue.SESSION_COUNT)
        number = next(self._numbers)
        self.sessions[number] = Session(token, writes)
        return number

    def session(self, number: int) -> Session:
        """Return the session for a handle, or fail with CKR_SESSION_HANDLE_INVALID."""
        session = self.sessions.get(number)
        if session is None:
            raise Refused(ReturnValue.SESSION_HANDLE_INVALID)
        return session

    def sessions_at(self, slot: int) -> list[Session]:
        return [item for item in list(self.sessions.values()) if item.token.slot == slot]

    def close(self, number: int) -> None:
        """Close a session. Closing a token's last session logs its user out."""
        self.session(number)
        self._close([number])

    def close_all(self, slot: int | None = None) -> None:
        """Close the application's sessions in ``slot``, or all of its sessions if ``slot`` is None."""
        self._close(
            [number for number, item in list(self.sessions.items()) if slot in {None, item.token.slot}]
        )

    def _close(self, numbers: Iterable[int]) -> None:
        by_slot: dict[int, list[int]] = {}
        for number in numbers:
            if closed := self.sessions.pop(number, None):
                by_slot.setdefault(closed.token.slot, []).extend(closed.handles)
        for slot, handles in by_slot.items():
            self._destroy(slot, handles)
            if not self.sessions_at(slot):
                self._remove_login(slot)

    def login(self, token: Token, pin: SecretBytes) -> None:
        """Log in to a PKCS #11 token. The PIN determines which client of the pool the application acts as."""
        with self._lock:
            if token.slot in self._users:
                raise Refused(ReturnValue.USER_ALREADY_LOGGED_IN)
            self._users[token.slot] = self.tokens.login(token, pin)

    def logout(self, token: Token) -> None:
        """Log out, ending active operations and destroying private session objects."""
        if not self.is_logged_in(token):
            raise Refused(ReturnValue.USER_NOT_LOGGED_IN)
        for session in self.sessions_at(token.slot):
            session.operations.clear()
            session.found = None
        session_objects = self.session_objects(token.slot).items()
        self._destroy(
            token.slot, [handle for handle, item in session_objects if item.key_name or item.is_private]
        )
        self._remove_login(token.slot)

    def _remove_login(self, slot: int) -> None:
        """Log out of a slot, and invalidate the handles of its private objects.

        A different user may log in to the slot next, and must not be able to use those handles.
        """
        self._users.pop(slot, None)
        objects = list(self._objects.items())
        self.forget(
            [handle for handle, (object_slot, item) in objects if object_slot == slot and item.is_private]
        )

    def is_logged_in(self, token: Token) -> bool:
        return token.slot in self._users

    def user(self, session: Session) -> User:
        """Return the user logged in to a session's token, or fail with CKR_USER_NOT_LOGGED_IN."""
        user = self._users.get(session.token.slot)
        if user is None:
            raise Refused(ReturnValue.USER_NOT_LOGGED_IN)
        return user

    def check_capacity(self) -> None:
        """Fail with CKR_DEVICE_MEMORY if the application already has the maximum number of objects."""
        session_objects = sum(len(item.handles) for item in list(self.sessions.values()))
        if session_objects >= SESSION_OBJECTS_MAX or len(self._objects) >= OBJECTS_MAX:
            raise Refused(ReturnValue.DEVICE_MEMORY)

    def handle(self, session: Session, found: TokenObject) -> int:
        """Return an object's handle, allocating one if needed. The same object keeps the same handle."""
        with self._lock:
            handle = self._handles.get(found.identity)
            if handle is None:
                if len(self._objects) >= OBJECTS_MAX:
                    raise Refused(ReturnValue.DEVICE_MEMORY)
                handle = self._handles[found.identity] = next(self._numbers)
            self._objects[handle] = session.token.slot, found
        return handle

    def object(self, session: Session, handle: int, wrong: ReturnValue) -> TokenObject:
        """Return an object of the session's token, or fail with the error code ``wrong``."""
        slot, item = self._objects.get(handle, (None, None))
        if item is None or slot != session.token.slot:
            raise Refused(wrong)
        return item

    def key(self, session: Session, handle: int, mechanism: int, wrong: ReturnValue) -> TokenObject:
        """Return the key that a handle refers to, after checking that it may be used with ``mechanism``.

        Raises:
            Refused: The handle is invalid (``wrong`` is the error code for that case), the key does not allow
                the mechanism, or the application must log in first.
        """
        key = self.object(session, handle, wrong)
        if self.tokens.public_client and not key.is_session_object:  # the public client only lists objects
            self.user(session)
        check_mechanism(key, mechanism)
        return key

    def register(self, session: Session, created: TokenObject) -> int:
        """Return a new object's handle. A session object is destroyed when ``session`` closes."""
        handle = self.handle(session, created)
        if created.is_session_object:
            session.handles.add(handle)
        return handle

    def session_objects(self, slot: int) -> dict[int, TokenObject]:
        """Return a slot's session objects, keyed by handle."""
        handles = [handle for session in self.sessions_at(slot) for handle in list(session.handles)]
        return {handle: self._objects[handle][1] for handle in handles if handle in self._objects}

    def is_visible(self, key: TokenObject) -> bool:
        """Return whether this application may see a key.

        Token objects are visible to all applications. A session key is visible only to the application that
        created it.
        """
        return not key.is_session_object or key.identity in self._handles

    def forget(self, handles: Collection[int]) -> list[TokenObject]:
        """Invalidate the given object handles, and return the objects that they referred to."""
        removed = []
        with self._lock:
            for handle in handles:
                if handle in self._objects:
                    _, item = self._objects.pop(handle)
                    self._handles.pop(item.identity, None)
                    removed.append(item)
        invalid = set(handles)
        for session in list(self.sessions.values()):
            # Linear in the smaller set, not in sessions times handles.
            session.handles -= session.handles & invalid
        return removed

    def _destroy(self, slot: int, handles: Collection[int]) -> None:
        """Destroy session objects, and delete their keys from the pool."""
        user = self._users.get(slot)
        for key in [item for item in self.forget(handles) if item.is_key]:
            try:
                if user:
                    user.delete_session_key(key)
            except MHSMError as error:
                if retriable(error):  # the pool is unavailable, so the remaining deletions would fail too
                    return
