"""Gets bearer tokens from an Azure credential, and renews them in the background before they expire."""

from __future__ import annotations

import inspect
import math
import threading
from collections.abc import Awaitable
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Final, Protocol

from hsm_pool.client import real_clock
from hsm_pool.errors import Unauthenticated

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

DEFAULT_SCOPE: Final = "https://managedhsm.azure.net/.default"
_RENEW_BEFORE_SECONDS: Final = 300.0
_INTERVAL_SECONDS_MIN: Final = 1.0
"""The minimum time between two requests to the credential."""
_REQUEST_SECONDS_MAX: Final = 60.0
"""The time after which a request to the credential is abandoned, so that another can start."""

Metadata = tuple[tuple[str, str], ...] | None


class Credential(Protocol):
    """Azure's ``TokenCredential`` or ``AsyncTokenCredential``."""

    def get_token(self, scope: str, /) -> Any:
        """Return an object with ``token`` and ``expires_on`` (Unix seconds), or an awaitable of one."""


class TokenCache:
    """The current token of one client. Thread-safe; no method blocks.

    The credential is called on a separate thread. If it returns an awaitable, that runs in ``loop``.
    """

    def __init__(self, credential: Credential, scope: str) -> None:
        if not callable(getattr(credential, "get_token", None)):
            raise TypeError("credential must have a get_token method; pass a string as token=")
        self.loop: AbstractEventLoop | None = None
        self._credential = credential
        self._scope = scope
        self._lock = threading.Lock()
        self._metadata: Metadata = None
        self._error: Exception | None = None
        self._request: Future[None] | None = None
        # Unix times, because a token also expires while the machine is suspended.
        self._received_at = -math.inf
        self._renew_at = -math.inf
        self._expires_at = -math.inf

    def metadata(self) -> Metadata:
        """Return the gRPC metadata with the latest token, and start a renewal if one is due."""
        with self._lock:
            self._renew_if_due(real_clock.time())
            return self._metadata

    def pending(self) -> Future[None] | None:
        """Return None if the token is valid, or else a request to wait for before :meth:`require_token`."""
        with self._lock:
            now = real_clock.time()
            self._renew_if_due(now)
            return None if now < self._expires_at else self._request

    def require_token(self, request: Future[None]) -> None:
        """Raise Unauthenticated if ``request`` has failed or is still in progress."""
        if not request.done():
            raise Unauthenticated("the credential returned no token within the timeout; nothing was sent")
        if error := self._error:
            # The credential's own message may quote a secret.
            message = f"the credential failed with {type(error).__name__}; nothing was sent"
            raise Unauthenticated(message) from error

    def record_rejection(self) -> None:
        """Treat the token as expired, because the pool has rejected it."""
        with self._lock:
            self._expires_at = min(self._expires_at, self._received_at + _INTERVAL_SECONDS_MIN)
            if self._request and self._request.done():
                self._renew_at = min(self._renew_at, self._received_at + _INTERVAL_SECONDS_MIN)

    def _renew_if_due(self, now: float) -> None:
        if now < self._renew_at:
            return
        request: Future[None] = Future()
        request.set_running_or_notify_cancel()  # so that one waiter cannot cancel it for the others
        threading.Thread(target=self._renew, args=(request,), name="token-renewal", daemon=True).start()
        self._request = request
        self._renew_at = now + _REQUEST_SECONDS_MAX

    def _renew(self, request: Future[None]) -> None:
        error = None
        try:
            token = self._get_token()
            metadata = _authorization(token.token)
            expires_at = float(token.expires_on)
        except Exception as failure:  # noqa: BLE001 - raised by the calls that need the token
            error = failure
        with self._lock:
            now = real_clock.time()
            self._received_at = now
            self._error = error
            if error is None:
                self._metadata = metadata
                # The pool decides about a token that seems expired already, because the clocks may differ.
                self._expires_at = max(expires_at, now + _INTERVAL_SECONDS_MIN)
            left = self._expires_at - now
            self._renew_at = now + max(left - _RENEW_BEFORE_SECONDS, left / 2, _INTERVAL_SECONDS_MIN)
        request.set_result(None)

    def _get_token(self) -> Any:
        token = self._credential.get_token(self._scope)
        if not inspect.isawaitable(token):
            return token
        if self.loop is None:
            raise TypeError("an asynchronous credential needs AsyncPool")
        import asyncio  # not at start-up, which every command pays for

        result = asyncio.run_coroutine_threadsafe(_await(token), self.loop)
        try:
            return result.result(_REQUEST_SECONDS_MAX)
        finally:
            result.cancel()


def _authorization(token: str) -> Metadata:
    # gRPC's own error for invalid metadata would quote the token.
    if not (token.isascii() and token.isprintable()):
        raise ValueError("the token must contain only printable ASCII characters")
    return (("authorization", "Bearer " + token),)


async def _await(token: Awaitable[Any]) -> Any:
    return await token
