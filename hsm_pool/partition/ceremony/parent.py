"""Starts the child process that runs a security domain ceremony, and sends commands to it.

Commands are sent one at a time, and each has a timeout.
"""

from __future__ import annotations

import subprocess
import threading
from contextlib import suppress

from hsm_pool.common.process import interpreter, process_environment
from hsm_pool.common.process.threads import NO_THREAD, try_start
from hsm_pool.errors import CeremonyState, InvalidField, MHSMError, Overloaded, ShareRefused
from hsm_pool.partition.ceremony.frames import read_frame, write_frame
from mhsm.ceremony.v1 import ceremony_pb2

_RESPONSE_SECONDS = 60.0


class CeremonyChild:
    """A running ceremony child process. Call :meth:`close` when done.

    Not thread-safe: callers hold the partition's ceremony lock, so only one command is sent at a time.
    """

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            interpreter.module_command("hsm_pool.partition.ceremony.child"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=process_environment.inherited(),
            close_fds=True,
        )
        self.responded = False
        """Whether the child has started and sent at least one response."""

    @property
    def alive(self) -> bool:
        return self._process.poll() is None

    def ask(self, request: ceremony_pb2.CeremonyRequest) -> ceremony_pb2.CeremonyResponse:
        """Send a command and return its result.

        Raises:
            MHSMError: The command was refused, or the child died or took too long.
        """
        assert self._process.stdin
        assert self._process.stdout
        timer = threading.Timer(_RESPONSE_SECONDS, self._process.kill)
        if not try_start(timer):
            raise Overloaded(NO_THREAD)
        try:
            write_frame(self._process.stdin, request)
            response = read_frame(self._process.stdout, ceremony_pb2.CeremonyResponse)
        except (OSError, ValueError):
            response = None
        finally:
            timer.cancel()
            timer.join()
        if response is None:
            self.close()
            raise CeremonyState(
                "the ceremony child process exited before it responded; start the ceremony again"
            )
        self.responded = True
        if response.WhichOneof("result") == "refusal":
            raise _to_error(response.refusal)
        return response

    def close(self) -> None:
        """Kill the child, which discards all secrets that it held."""
        self._process.kill()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            if stream:
                with suppress(OSError):  # unflushed input of a dead child
                    stream.close()


def _to_error(refusal: ceremony_pb2.Refusal) -> MHSMError:
    """Convert an error reported by the child into the matching exception."""
    if refusal.kind == "InvalidOfficers":
        return InvalidField(refusal.message, field="officer_certificates_der")
    if refusal.kind in {"ShareRefused", "SubmissionRefused"}:
        return ShareRefused(refusal.message, officer=refusal.officer, cause=refusal.cause)
    return CeremonyState(refusal.message)
