"""Records what the fabric controller receives on its enclave channels. Never part of the product.

The proof puts a copy of this file on the controller's path as ``sitecustomize``, which Python loads before
anything else. It sits between grpcio and the shipped code, inside the controller's process, because a relay
would see only TLS. For every call it records the raw bytes of the request and the response, all headers and
trailers, and an error's code and text, and passes everything on unchanged. In all other processes it does
nothing.

If a file named ``readable`` is next to it, the controller becomes dumpable again on its first call. Otherwise
a non-root user who runs the proof could not read its memory.
"""

from __future__ import annotations

import ctypes
import os
import sys
import time
from pathlib import Path
from typing import Any

_PR_SET_DUMPABLE = 4


def _directory() -> Path:
    """Return the output directory: a controller can access only its own; a command uses this file's."""
    arguments = sys.orig_argv
    if "serve" in arguments and "--settings" in arguments:
        return Path(arguments[arguments.index("--settings") + 1]).parent
    return Path(__file__).resolve().parent


class Recorder:
    """Writes one file per process. A frame is ``kind method name length``, followed by that many bytes."""

    def __init__(self) -> None:
        # Under bubblewrap each controller is process 1.
        path = _directory() / f"recording-{os.getpid()}-{time.time_ns()}"
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._readable = Path(__file__).with_name("readable").exists()

    def note(self, kind: str, method: str, name: str, data: bytes) -> None:
        """Append one frame; frames from different threads do not interleave."""
        head = f"{kind} {method} {name or '-'} {len(data)}\n".encode()
        os.write(self._descriptor, head + data + b"\n")

    def ended(self, method: str, call: Any) -> None:
        """Record a finished call's status, headers and trailers."""
        if self._readable:
            ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 1, 0, 0, 0)
        self.note("details", method, call.code().name, (call.details() or "").encode())
        for kind, pairs in (("header", call.initial_metadata()), ("trailer", call.trailing_metadata())):
            for key, value in pairs or ():
                self.note(kind, method, key, value.encode() if isinstance(value, str) else value)


class RecordedCallable:
    """A unary method of a stub, with only the parts that the controller uses."""

    def __init__(self, inner: Any, method: str, recorder: Recorder) -> None:
        self._inner, self._method, self._recorder = inner, method, recorder

    def __call__(self, request: Any, timeout: float) -> Any:
        """Call, and wait for the reply."""
        import grpc

        self._recorder.note("request", self._method, "", request.SerializeToString())
        try:
            reply, call = self._inner.with_call(request, timeout=timeout)
        except grpc.RpcError as error:
            self._recorder.ended(self._method, error)
            raise
        self._recorder.ended(self._method, call)
        return reply


def install() -> None:
    """Record every secure channel of this process."""
    import grpc

    recorder = Recorder()
    make_channel = grpc.secure_channel

    def secure_channel(*arguments: Any, **named: Any) -> Any:
        channel = make_channel(*arguments, **named)
        unary_unary = channel.unary_unary

        def recorded(method: str, request_serializer: Any, response_deserializer: Any, **more: Any) -> Any:
            def parse(data: bytes) -> Any:
                recorder.note("reply", method, "", data)
                return response_deserializer(data)

            return RecordedCallable(unary_unary(method, request_serializer, parse, **more), method, recorder)

        channel.unary_unary = recorded
        return channel

    grpc.secure_channel = secure_channel


if __name__ == "sitecustomize" and " -m fabric_controller " in " ".join(sys.orig_argv):
    install()
