"""The server to which p11-kit's client module forwards an application's PKCS #11 calls.

The server either listens on a Unix socket, or runs as a child process of the application.

An application's threads send requests concurrently and accept responses in any order. The server thread that
reads a request also handles it, which avoids thread switches when only one application thread is making
calls.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import select
import socket
import struct
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import structlog

from hsm_pool.common.network.connections import LimitWarning
from hsm_pool.common.process import open_files
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import DisallowedByPolicy, MHSMError, PermissionDenied
from hsm_pool.pkcs11 import crypto_calls, object_calls, session_calls, slot_calls
from hsm_pool.pkcs11.application import Application
from hsm_pool.pkcs11.calls import CALLS, ERROR, Prototype
from hsm_pool.pkcs11.constants import ReturnValue
from hsm_pool.pkcs11.encoding import Malformed, Reader, encode, length_prefixed
from hsm_pool.pkcs11.refusals import Refused, return_value
from hsm_pool.pkcs11.tokens import Tokens
from hsm_pool.pkcs11.waiting import is_listening

VERSION: Final = b"\0"
"""The protocol version that the server offers; every client supports version 0."""
CALL_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of one request; larger data must use multi-part operations."""
SILENCE_SECONDS: Final = 60.0
"""How long to wait for a new connection's first byte, or for the rest of a request that has begun.

The time between requests is not limited.
"""
THREADS_MAX: Final = 16
APPLICATIONS_MAX: Final = 500
"""Each application uses a file descriptor, so this stays well below the usual limit of 1,024."""
_READ_BYTES: Final = 1024 * 1024
_PAUSE_SECONDS: Final = 0.1
_FRAME: Final = struct.Struct(">III")
_LENGTH: Final = struct.Struct(">I")
_CREDENTIALS: Final = struct.Struct("i8x")
"""The process id in Linux's struct ucred."""
_log: Final = structlog.wrap_logger(structlog.PrintLogger(sys.stderr))
"""Logs to standard error, because standard output may carry the protocol."""

Function = Callable[..., tuple[Any, ...]]


def _functions() -> dict[int, Function]:
    functions = {}
    for call in CALLS.values():
        for module in (slot_calls, session_calls, object_calls, crypto_calls):
            if function := getattr(module, call.function, None):
                functions[call.number] = function
    return functions


FUNCTIONS: Final = _functions()
"""The handler for each call number; other calls are not supported."""


class Stream:
    """A byte stream to and from an application."""

    def __init__(self, source: int, target: int) -> None:
        self._source, self._target = source, target
        self._arrivals = select.poll()
        self._arrivals.register(source, select.POLLIN)

    def read(self, count: int, *, begun: bool = True) -> bytes:
        """Read ``count`` bytes, or fewer if the application disconnects or times out.

        The read timeout applies only once a request has ``begun``. The wait for its first byte has no limit.
        """
        parts = []
        while count and (not begun or self.has_more(SILENCE_SECONDS)):
            try:
                part = os.read(self._source, min(count, _READ_BYTES))
            except OSError:
                part = b""
            if not part:
                break
            parts.append(part)
            count -= len(part)
            begun = True
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def skip(self, count: int) -> bool:
        """Discard ``count`` bytes; return whether all of them arrived."""
        while count and (part := self.read(min(count, _READ_BYTES))):
            count -= len(part)
        return not count

    def has_more(self, seconds: float = 0.0) -> bool:
        """Return whether data is available or arrives within ``seconds``."""
        return bool(self._arrivals.poll(1000 * seconds))

    def write(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            rest = rest[os.write(self._target, rest) :]


def handle_request(application: Application, request: SecretBytes) -> bytes:
    """Handle one request, which may contain a PIN or a key, and return the encoded response."""
    try:
        call, values = _read(request.reveal(), version=application.client_version)
        function = FUNCTIONS.get(call.number)
        if function is None:
            raise Refused(ReturnValue.FUNCTION_NOT_SUPPORTED)
        if not application.initialized and function is not slot_calls.initialize:
            raise Refused(ReturnValue.CRYPTOKI_NOT_INITIALIZED)
        response = encode(call.response_codes, function(application, *values))
    except Refused as refused:
        return _error_response(refused.value)
    except MHSMError as error:
        value = return_value(error)
        if value is ReturnValue.DEVICE_ERROR or isinstance(error, PermissionDenied | DisallowedByPolicy):
            # Log the cause, because the return value tells the user nothing useful.
            _log.warning("a call failed", call=call.name, error=str(error) or type(error).__name__)
        return _error_response(value)
    except Malformed:
        return _error_response(ReturnValue.DEVICE_ERROR)
    except Exception as error:  # noqa: BLE001 - without a response, the application would hang
        # Log only the type and location: messages and variables may contain PINs and keys
        # (guarantee G3, key secrecy).
        frame = traceback.extract_tb(error.__traceback__)[-1]
        _log.error("a call failed", kind=type(error).__name__, place=f"{frame.filename}:{frame.lineno}")
        return _error_response(ReturnValue.GENERAL_ERROR)
    return _LENGTH.pack(call.number) + length_prefixed(call.response.encode()) + response


def _read(data: bytes, *, version: int) -> tuple[Prototype, list[Any]]:
    if len(data) < 2 * _LENGTH.size:
        raise Malformed("the request is truncated")
    number, length = struct.unpack_from(">II", data)
    call = CALLS.get(number)
    if call is None:
        raise Refused(ReturnValue.FUNCTION_NOT_SUPPORTED)
    start = 2 * _LENGTH.size
    if data[start : start + length] != call.request.encode():
        raise Malformed("the argument signature does not match the call number")
    return call, Reader(data, start + length, version=version).values(call.request_codes)


def _error_response(value: ReturnValue) -> bytes:
    return _LENGTH.pack(ERROR) + length_prefixed(b"u") + struct.pack(">Q", value)


class Connection:
    def __init__(self, stream: Stream, tokens: Tokens) -> None:
        self._stream = stream
        self._application = Application(tokens)
        self._reading, self._writing = threading.Lock(), threading.Lock()
        self._threads: list[threading.Thread] = []
        self._counting, self._free = threading.Lock(), 0
        self._ended = False

    def serve(self) -> None:
        """Handle requests until the application disconnects."""
        newest = self._stream.read(1)
        if not newest:
            return
        self._application.client_version = newest[0]
        with contextlib.suppress(OSError):  # the application has disconnected
            self._stream.write(VERSION)
        self._work()
        for thread in self._threads:
            thread.join()
        self._application.close_all()

    def _work(self) -> None:
        while True:
            self._count(1)
            with self._reading:
                self._count(-1)
                frame = None if self._ended else self._next()
                if frame is None:
                    self._ended = True
                    return
                # Another request is already waiting, so start a thread for it.
                if not self._free and len(self._threads) < THREADS_MAX and self._stream.has_more():
                    another = threading.Thread(target=self._work, daemon=True)
                    with contextlib.suppress(RuntimeError):  # out of threads: this one handles it later
                        another.start()
                        self._threads.append(another)
            code, request = frame
            if request is None:
                response = _error_response(ReturnValue.DEVICE_MEMORY)
            else:
                response = handle_request(self._application, request)
            with self._writing, contextlib.suppress(OSError):  # the application has disconnected
                self._stream.write(_FRAME.pack(code, 0, len(response)) + response)

    def _count(self, change: int) -> None:
        with self._counting:
            self._free += change

    def _next(self) -> tuple[int, SecretBytes | None] | None:
        """Read the next request and return (message code, request bytes). Return None if the stream ended.

        The request bytes are None if the request exceeds the size limit.
        """
        head = self._stream.read(_FRAME.size, begun=False)
        if len(head) < _FRAME.size:
            return None
        code, options, length = _FRAME.unpack(head)
        if options + length > CALL_BYTES_MAX:
            return (code, None) if self._stream.skip(options + length) else None
        data = self._stream.read(options + length)
        return (code, SecretBytes(data[options:])) if len(data) == options + length else None


@contextlib.contextmanager
def _startup_lock(path: Path) -> Iterator[None]:
    """Hold a lock so that only one server at a time checks and replaces a socket.

    Raises:
        OSError: Another server is starting on the same path.
    """
    lock = path.parent / f".{path.name}.starting"
    file = os.open(lock, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        alone = False
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            alone = os.fstat(file).st_nlink > 0  # otherwise another server finished and unlinked it
        if not alone:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        try:
            yield
        finally:
            lock.unlink()
    finally:
        os.close(file)


class Server:
    """Listens on a Unix socket that only its owner can access.

    A stale socket from a killed server is replaced.

    Raises:
        OSError: Another process is listening on the path, or another kind of file exists there.
    """

    def __init__(self, tokens: Tokens, path: Path) -> None:
        self._tokens, self._path = tokens, path
        self._socket = socket.socket(socket.AF_UNIX)
        with _startup_lock(path):
            if path.is_socket() and not is_listening(path):
                path.unlink()
            before = os.umask(0o177)
            try:
                self._socket.bind(str(path))
            finally:
                os.umask(before)
            self._socket.listen(128)
        self._lock = threading.Lock()
        self._process_ids: dict[socket.socket, int] = {}
        """The process of each connection, oldest first; 0 if it is in another PID namespace."""
        self._warning = LimitWarning("PKCS #11")
        self._closed = False

    def serve(self) -> None:
        """Serve each application in its own thread until :meth:`close` is called."""
        open_files.raise_limit()
        while not self._closed:
            try:
                self._accept()
            except (OSError, RuntimeError):  # out of descriptors or threads: keep serving the others
                time.sleep(_PAUSE_SECONDS)

    def close(self) -> None:
        """Stop accepting connections and remove the socket."""
        self._closed = True
        self._path.unlink(missing_ok=True)
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()

    def _accept(self) -> None:
        connected, _ = self._socket.accept()
        with contextlib.ExitStack() as unless_served:
            unless_served.callback(self._release, connected)
            credentials = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            (process_id,) = _CREDENTIALS.unpack(credentials)
            with self._lock:
                has_room = len(self._process_ids) < APPLICATIONS_MAX or self._evict_for(process_id)
                if has_room:
                    self._process_ids[connected] = process_id
            if not has_room:
                # Let the application send its first byte, so that it gets an error instead of SIGPIPE.
                Stream(connected.fileno(), connected.fileno()).has_more(_PAUSE_SECONDS)
                return
            threading.Thread(target=self._serve, args=(connected,), daemon=True).start()
            unless_served.pop_all()

    def _evict_for(self, process_id: int) -> bool:
        """Disconnect the oldest connection of the process that has the most, and return whether it did.

        An idle connection holds sessions, so that process must keep at least as many as ``process_id`` gets.
        """
        counts = Counter(filter(None, self._process_ids.values()))
        largest = max(counts, key=lambda each: counts[each], default=0)
        self._warning.log(APPLICATIONS_MAX, process_id=largest, connections=counts[largest])
        if counts[largest] <= counts[process_id] + 1:
            return False
        oldest = next(each for each, owner in self._process_ids.items() if owner == largest)
        del self._process_ids[oldest]
        oldest.shutdown(socket.SHUT_RDWR)
        return True

    def _serve(self, connected: socket.socket) -> None:
        try:
            Connection(Stream(connected.fileno(), connected.fileno()), self._tokens).serve()
        finally:
            self._release(connected)

    def _release(self, connected: socket.socket) -> None:
        with self._lock:
            self._process_ids.pop(connected, None)
        connected.close()
