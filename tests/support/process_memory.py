"""Reads the memory of other processes, to search it for secrets (G3, G5)."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from hsm_pool.tools.chaos.checkers.secrets import Scanner

_CAP_SYS_PTRACE = 19
"""Number of the capability (linux/capability.h)."""

_CHUNK_BYTES = 8 * 1024 * 1024
_OVERLAP_BYTES = 4096


class Unreadable(Exception):
    """The kernel does not let this user read a process's memory; the text says why."""


def may_trace() -> bool:
    """Whether the kernel gives this process the right to read any other one (CAP_SYS_PTRACE)."""
    status = Path("/proc/self/status").read_text()
    (effective,) = (line.split()[1] for line in status.splitlines() if line.startswith("CapEff:"))
    return bool(int(effective, 16) >> _CAP_SYS_PTRACE & 1)


def scan_process(scanner: Scanner, process_id: int) -> tuple[Counter[str], int]:
    """Scan a process: its arguments, its environment and its readable memory.

    Pages of libraries that it cannot have changed are left out. Secret memory
    (memfd_secret) is not readable by anybody, which is its purpose.

    Returns:
        (occurrences, bytes of memory that were read).

    Raises:
        Unreadable: The kernel denies access to the process.
    """
    found: Counter[str] = Counter()
    size = 0
    try:
        for name in ("cmdline", "environ"):
            found += scanner.scan(Path(f"/proc/{process_id}/{name}").read_bytes())
        for chunk in read_memory(process_id):
            found += scanner.scan(chunk)
            size += len(chunk)
    except PermissionError as error:
        dumpable = Path(f"/proc/{process_id}/mem").stat().st_uid == os.getuid()
        why = "the kernel's ptrace policy" if dumpable else "the process is not dumpable"
        raise Unreadable(f"cannot read the memory of the process: {why}: {error.strerror}") from None
    return found, size


def read_memory(process_id: int) -> Iterator[bytes]:
    """Yield a process's readable memory in overlapping chunks."""
    with Path(f"/proc/{process_id}/mem").open("rb", buffering=0) as memory:
        for line in Path(f"/proc/{process_id}/maps").read_text().splitlines():
            fields = line.split(maxsplit=5)
            access, path = fields[1], fields[5] if len(fields) > 5 else ""
            in_file = path.startswith("/") and not path.endswith(" (deleted)")
            library = in_file and access[1] != "w" and access[3] == "p"
            if access[0] != "r" or path in {"[vvar]", "[vsyscall]", "[vdso]"} or library:
                continue
            start, end = (int(part, 16) for part in fields[0].split("-"))
            if in_file and access[3] == "s":  # etcd maps much more than its file has
                end = min(end, start + max(0, Path(path).stat().st_size - int(fields[2], 16)))
            yield from _region(memory.fileno(), start, end)


def _region(descriptor: int, start: int, end: int) -> Iterator[bytes]:
    position, tail = start, b""
    while position < end:
        try:
            chunk = os.pread(descriptor, min(_CHUNK_BYTES, end - position), position)
        except (OSError, OverflowError) as error:
            if isinstance(error, PermissionError):
                raise
            return  # secret memory, or unmapped meanwhile
        if not chunk:
            return
        yield tail + chunk
        tail = chunk[-_OVERLAP_BYTES:]
        position += len(chunk)
