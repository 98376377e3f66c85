"""Gets bearer tokens from an Azure credential, and renews them in the background before they expire."""

from __future__ import annotations

import inspect
import math
import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Final, Protocol

from hsm_pool.client import real_clock
from hsm_pool.client.errors import PoolClosed
from hsm_pool.errors import Unauthenticated

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop, Task

DEFAULT_SCOPE: Final = "https://managedhsm.azure.net/.default"
_RENEW_BEFORE_SECONDS: Final = 300.0
_INTERVAL_SECONDS_MIN: Final = 1.0
"""The minimum time between two requests to the credential."""
_REQUEST_SECONDS_MAX: Final = 60.0
"""The time after which a request to the credential is abandoned, so that another can start."""
_REPLACEMENT_SECONDS_MAX: Final = 2.0
"""How long calls wait for the replacement of a rejected token, before they try that token again."""
_CLOSE_SECONDS_MAX: Final = 5.0

Metadata = tuple[tuple[str, str], ...] | None


class TokenCredential(Protocol):
    """Azure's ``TokenCredential`` or ``AsyncTokenCredential``."""

    def get_token(self, scope: str, /) -> Any:
        """Return an object with ``token`` and ``expires_on`` (Unix seconds), or an awaitable of one."""


class SupportsTokenInfo(Protocol):
    """Azure's ``SupportsTokenInfo`` or ``AsyncSupportsTokenInfo``."""

    def get_token_info(self, scope: str, /, *, options: Any = None) -> Any:
        """Return the same as ``get_token``, with an optional ``refresh_on`` (Unix seconds)."""


Credential = TokenCredential | SupportsTokenInfo


def is_asynchronous(credential: Credential) -> bool:
    return inspect.iscoroutinefunction(getattr(credential, _method_name(credential)))


def _method_name(credential: Credential) -> str:
    has_get_token = callable(getattr(credential, "get_token", None))
    # The static lookup ignores the attributes that a mock creates on demand.
    if has_get_token and inspect.getattr_static(credential, "get_token_info", None) is None:
        return "get_token"
    if not callable(getattr(credential, "get_token_info", None)):
        raise TypeError("credential must have a get_token or get_token_info method; pass a string as token=")
    return "get_token_info"


class TokenCache:
    """The current token of one client. Thread-safe; only :meth:`join` blocks.

    The credential is called on a separate thread. If it returns an awaitable, that runs in ``loop``.
    """

    def __init__(self, credential: Credential, scope: str) -> None:
        self.loop: AbstractEventLoop | None = None
        self._credential = credential
        self._method_name = _method_name(credential)
        self._scope = scope
        self._lock = threading.Lock()
        self._metadata: Metadata = None
        self._is_rejected = False
        self._is_closed = False
        self._error: Exception | None = None
        self._request: Future[None] | None = None
        self._thread: threading.Thread | None = None
        self._task: Task[Any] | None = None
        # Unix times, because a token also expires while the machine is suspended.
        self._requested_at = -math.inf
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
            return None if now < self._expires_at and not self._is_rejected else self._request

    def wait_seconds(self, seconds: float) -> float:
        """Return how long a call with ``seconds`` left may wait for the result of :meth:`pending`."""
        now = real_clock.time()
        if now >= self._expires_at:
            return seconds
        return max(0.0, min(seconds / 2, self._requested_at + _REPLACEMENT_SECONDS_MAX - now))

    def require_token(self, request: Future[None]) -> None:
        """Raise Unauthenticated if the token has expired, and ``request`` has not replaced it."""
        if self._is_closed:
            raise PoolClosed
        if real_clock.time() < self._expires_at:
            return
        if not request.done():
            raise Unauthenticated("the credential returned no token within the timeout; nothing was sent")
        if error := self._error:
            # The credential's own message may quote a secret.
            message = f"the credential failed with {type(error).__name__}; nothing was sent"
            raise Unauthenticated(message) from error

    def record_rejection(self) -> None:
        """Request a replacement for the token. It stays in use until then: the rejection may be temporary."""
        with self._lock:
            self._is_rejected = True
            if self._request and self._request.done():
                self._renew_at = min(self._renew_at, self._received_at + _INTERVAL_SECONDS_MIN)

    def close(self) -> bool:
        """Stop using the credential, and end all waits. Return whether there is a request to :meth:`join`.

        If ``loop`` is running, call this in its thread.
        """
        with self._lock:
            self._is_closed = True
            if self._request and not self._request.done():
                self._request.set_result(None)
        if self._task and not self._task.get_loop().is_closed():
            self._task.cancel()
        return self._thread is not None and self._thread.is_alive()

    def join(self) -> None:
        """Wait briefly for the last request to end. A synchronous credential cannot be interrupted."""
        if self._thread:
            self._thread.join(_CLOSE_SECONDS_MAX)

    def _renew_if_due(self, now: float) -> None:
        if now < self._renew_at or self._is_closed:
            return
        request: Future[None] = Future()
        request.set_running_or_notify_cancel()  # so that one waiter cannot cancel it for the others
        self._thread = threading.Thread(
            target=self._renew, args=(request,), name="token-renewal", daemon=True
        )
        self._thread.start()
        self._request = request
        self._requested_at = now
        self._renew_at = now + _REQUEST_SECONDS_MAX

    def _renew(self, request: Future[None]) -> None:
        error = None
        refresh_at = None
        try:
            token = self._call_credential()
            metadata = _authorization(token.token)
            expires_at = float(token.expires_on)
            if self._method_name == "get_token_info" and getattr(token, "refresh_on", None):
                refresh_at = min(float(token.refresh_on), expires_at)
        except Exception as failure:  # noqa: BLE001 - raised by the calls that need the token
            error = failure
        with self._lock:
            now = real_clock.time()
            self._received_at = now
            self._error = error
            self._is_rejected = False
            if error is None:
                self._metadata = metadata
                # The pool decides about a token that seems expired already, because the clocks may differ.
                self._expires_at = max(expires_at, now + _INTERVAL_SECONDS_MIN)
            if refresh_at is None:
                refresh_at = max(self._expires_at - _RENEW_BEFORE_SECONDS, (now + self._expires_at) / 2)
            self._renew_at = max(refresh_at, now + _INTERVAL_SECONDS_MIN)
            if not request.done():
                request.set_result(None)

    def _call_credential(self) -> Any:
        # Never send claims that the server did not ask for. A chain of credentials would skip a member that
        # does not support them, and continue as another principal.
        arguments: dict[str, Any] = {"options": {}} if self._method_name == "get_token_info" else {}
        if self._is_closed:
            raise PoolClosed
        token = getattr(self._credential, self._method_name)(self._scope, **arguments)
        if not inspect.isawaitable(token):
            return token
        if self.loop is None:
            raise TypeError("an asynchronous credential needs AsyncPool")
        import asyncio  # not at start-up, which every command pays for

        async def run_until_closed() -> Any:
            self._task = asyncio.ensure_future(token)
            if self._is_closed:
                self._task.cancel()
            return await self._task

        result = asyncio.run_coroutine_threadsafe(run_until_closed(), self.loop)
        try:
            return result.result(_REQUEST_SECONDS_MAX)
        finally:
            result.cancel()


def _authorization(token: str) -> Metadata:
    # gRPC's own error for invalid metadata would quote the token.
    if not (token.isascii() and token.isprintable()):
        raise ValueError("the token must contain only printable ASCII characters")
    return (("authorization", "Bearer " + token),)
