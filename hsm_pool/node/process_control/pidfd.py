"""Process file descriptors (pidfd_open(2), Linux 5.3), which are not affected by reuse of process ids.

The system calls are made directly: a Python built against older kernel headers, such as conda-forge's, has
neither os.pidfd_open nor signal.pidfd_send_signal. Older kernels, gVisor and seccomp profiles reject the
calls with various errors, so callers need a fallback.
"""

from __future__ import annotations

import ctypes
import os
import select
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final

# The numbers are the same on all architectures except Alpha and MIPS.
_SEND_SIGNAL: Final = 424
_OPEN: Final = 434


def open_process(process_id: int) -> int:
    """Return a close-on-exec descriptor that is readable after the exit, or raise ProcessLookupError."""
    return _system_call(_OPEN, process_id, 0)


def send_signal(descriptor: int, number: int) -> None:
    """Raise ProcessLookupError if the process has exited and was reaped."""
    _system_call(_SEND_SIGNAL, descriptor, number, 0, 0)


def has_exited(process_id: int) -> bool:
    """Check a process without /proc. Without pidfd, a zombie counts as running."""
    try:
        descriptor = open_process(process_id)
    except OSError:
        return group_of(process_id) is None
    try:
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        return bool(poll.poll(0))
    finally:
        os.close(descriptor)


def group_of(process_id: int) -> int | None:
    """Return the id of a process's group, or None if the process does not exist."""
    try:
        return os.getpgid(process_id)
    except OSError:
        return None


def signal_if(process_id: int, number: int, is_expected: Callable[[], bool]) -> bool:
    """Send a signal if the process exists and ``is_expected()``, and return whether it was sent.

    Without pidfd, this uses kill(2). Another process could then take the id between the check and the signal.
    """
    with ExitStack() as stack, suppress(ProcessLookupError):
        try:
            # Open the pidfd before the check, so that it cannot refer to a process that reuses the id.
            descriptor = open_process(process_id)
            stack.callback(os.close, descriptor)
            if not is_expected():
                return False
            send_signal(descriptor, number)
        except ProcessLookupError:
            raise
        except OSError:
            if process_id <= 0 or not is_expected():  # kill(2) would signal a whole group
                return False
            os.kill(process_id, number)
        return True
    return False


def _system_call(*arguments: int) -> int:
    if any(not -(2**31) <= argument < 2**31 for argument in arguments):
        # The kernel would truncate the value.
        raise OverflowError("each system call argument must fit in a signed 32-bit integer")
    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
