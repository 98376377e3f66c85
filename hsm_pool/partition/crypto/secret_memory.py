"""Memory for long-lived secrets: memfd_secret if the kernel supports it, otherwise locked pages.

Pages from Linux's memfd_secret(2) cannot be read through /proc/PID/mem or ptrace, even by root. They are
never swapped out or written to a core file. The fallback is an anonymous mapping with mlock(2) and
MADV_DONTDUMP. The partition's status reports which kind of memory is in use. This helps keep keys secret
(guarantee G3). With ``mhsm up --disable-hardening secret-memory``, the pages are not locked.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import resource
from contextlib import ExitStack, suppress
from typing import Literal, NoReturn

from hsm_pool.common.process.process_environment import disabled_measures

_MEMFD_SECRET = {"x86_64": 447, "aarch64": 447}
_PAGES_MIN = 3
"""A new pool has three long-lived keys, each in its own page."""

_libc = ctypes.CDLL(None, use_errno=True)


class SecretMemory:
    """A buffer of 1 to 4096 bytes (one page) in protected memory. :meth:`close` overwrites and frees it."""

    def __init__(self, capacity: int, *, force_fallback: bool = False) -> None:
        if not 1 <= capacity <= mmap.PAGESIZE:
            raise ValueError(f"capacity must be between 1 and {mmap.PAGESIZE} bytes, got {capacity}")
        self.capacity = capacity
        self.kind: Literal["memfd_secret", "mlock", "unlocked"]
        if "secret-memory" in disabled_measures():
            self.kind = "unlocked"
            self._map = _map_unlocked()
        else:
            mapped = None if force_fallback else _map_secret()
            self.kind = "memfd_secret" if mapped else "mlock"
            self._map = mapped or _map_locked()
        self._view = memoryview(self._map)[:capacity]

    def write(self, data: bytes) -> None:
        """Copy bytes to the start of the buffer and zero the rest."""
        if len(data) > self.capacity:
            raise ValueError("the data must not exceed the buffer's capacity")
        # In two steps: joining them first would leave a copy in ordinary memory.
        self._view[: len(data)] = data
        self._view[len(data) :] = bytes(self.capacity - len(data))

    def view(self) -> memoryview:
        """Return a memoryview of the buffer, so that the secret can be used without copying it."""
        return self._view

    def close(self) -> None:
        """Overwrite the buffer with zeros and unmap it.

        Raises:
            BufferError: A slice of the view is still in use. The buffer is overwritten regardless.
        """
        if not self._map.closed:
            self._map[: self.capacity] = bytes(self.capacity)
            self._view.release()
            self._map.close()

    def __repr__(self) -> str:
        return f"SecretMemory({self.kind}, redacted)"

    def __reduce__(self) -> NoReturn:
        raise TypeError("secrets cannot be pickled")


def check_limit(*, drops_privileges: bool) -> None:
    """Raise ValueError if a partition that this process starts could not lock the memory for its keys."""
    limit, _ = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    if "secret-memory" in disabled_measures() or not 0 <= limit < _PAGES_MIN * mmap.PAGESIZE:
        return
    if not drops_privileges:
        with suppress(OSError), ExitStack() as stack:  # CAP_IPC_LOCK overrides the limit
            for _ in range(_PAGES_MIN):
                stack.enter_context(_map_locked())
            return
    raise ValueError(
        f"the hardening measure secret-memory needs locked memory, but ulimit -l is {limit // 1024}: "
        "raise the limit, or run mhsm up --disable-hardening secret-memory"
    )


def _map_secret() -> mmap.mmap | None:
    number = _MEMFD_SECRET.get(os.uname().machine)
    if number is None:
        return None
    descriptor = _libc.syscall(number, os.O_CLOEXEC)
    if descriptor < 0:
        return None
    try:
        os.ftruncate(descriptor, mmap.PAGESIZE)
        return mmap.mmap(descriptor, mmap.PAGESIZE, mmap.MAP_SHARED)
    except OSError:
        return None
    finally:
        os.close(descriptor)


def _map_unlocked() -> mmap.mmap:
    mapped = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    mapped.madvise(mmap.MADV_DONTDUMP)
    return mapped


def _map_locked() -> mmap.mmap:
    mapped = _map_unlocked()
    anchor = ctypes.c_char.from_buffer(mapped)
    failed = _libc.mlock(ctypes.c_void_p(ctypes.addressof(anchor)), ctypes.c_size_t(mmap.PAGESIZE))
    del anchor  # releases the buffer, so that the mapping can be closed
    if failed:
        raise OSError(ctypes.get_errno(), "mlock failed: the limit of locked memory is too small")
    return mapped
