"""The CPU time, disk writes and memory of idle servers. Source: proc(5) and the kernel's pagemap interface.

Partitions are not dumpable, so only root can read their disk writes and memory. Those figures are then None.
"""

from __future__ import annotations

import contextlib
import os
import re
import resource
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

from benchmarks.processor_time import cpu_seconds

POOL_SETTLE_SECONDS = 45.0
"""A pool commits its audit checkpoints up to 30 s after the last request, and sleeps 10 s after that."""

_PAGE_BYTES = resource.getpagesize()
_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
_MIB = 1024 * 1024
_MAPPING = re.compile(
    r"^(?P<start>[0-9a-f]+)-(?P<end>[0-9a-f]+) \S+ (?P<offset>\S+) (?P<device>\S+) (?P<inode>\d+)"
    r".*?^Rss: +(?P<resident>\d+) kB",
    re.MULTILINE | re.DOTALL,
)
_ENTRY_BYTES = 8
_ENTRIES_PER_READ = 65_536
_PRESENT, _FILE_BACKED = 1 << 63, 1 << 61


@dataclass(frozen=True, slots=True)
class _Counters:
    """What a group of processes has used since it started."""

    cpu_seconds: float
    written_bytes: int | None


def measure(roots: Mapping[str, list[int]], settle_seconds: float, seconds: float) -> dict[str, Any]:
    """Measure several idle servers in the same period.

    Args:
        roots: The process IDs of each server, by name. Their descendants are included.
        settle_seconds: How long to wait before the measurement.
        seconds: The duration of the measurement.

    Raises:
        RuntimeError: A process exited during the measurement.
    """
    time.sleep(settle_seconds)
    groups = {name: with_descendants(process_ids) for name, process_ids in roots.items()}
    try:
        before, began = {name: _counters(group) for name, group in groups.items()}, time.monotonic()
        time.sleep(seconds)
        after, elapsed = {name: _counters(group) for name, group in groups.items()}, time.monotonic() - began
        return {
            name: {"processes": len(group), **_rates(before[name], after[name], elapsed), **memory(group)}
            for name, group in groups.items()
        }
    except OSError as error:
        raise RuntimeError(f"a process exited during the idle measurement: {error}") from None


def with_descendants(process_ids: Iterable[int]) -> list[int]:
    """Return the given processes and all their descendants that are running."""
    children: dict[int, list[int]] = {}
    for directory in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has just exited
            state, parent, *_ = _stat(int(directory.name))
            if state != "Z":
                children.setdefault(int(parent), []).append(int(directory.name))
    found, pending = set(), list(process_ids)
    while pending:
        found.add(process_id := pending.pop())
        pending += children.pop(process_id, [])
    return sorted(found)


def memory(process_ids: list[int]) -> dict[str, float | None]:
    """Return the total proportional set size (PSS) of processes.

    The kernel divides a page among all processes that map it, so its figure (``kernel_pss_mib``) drops when
    the benchmark or another pool uses the same libraries. ``pss_mib`` is what the kernel would report without
    those other processes: the anonymous PSS, plus each resident page of a file or of shared memory once.
    """
    try:
        kernel, anonymous = (_total(process_ids, "smaps_rollup", name) for name in ("Pss", "Pss_Anon"))
        pages = {page for process_id in process_ids for page in _file_pages(process_id)}
    except PermissionError:
        return dict.fromkeys(("pss_mib", "anonymous_mib", "kernel_pss_mib"))
    return {
        "pss_mib": round(anonymous / 1024 + len(pages) * _PAGE_BYTES / _MIB, 1),
        "anonymous_mib": round(anonymous / 1024, 1),
        "kernel_pss_mib": round(kernel / 1024, 1),
    }


def _file_pages(process_id: int) -> Iterator[tuple[str, str, int]]:
    """Yield the device, inode and page number of each resident page of a file that a process maps."""
    mappings = Path(f"/proc/{process_id}/smaps").read_text(errors="replace")
    with Path(f"/proc/{process_id}/pagemap").open("rb", buffering=0) as pagemap:
        for mapping in _MAPPING.finditer(mappings):
            if mapping["inode"] != "0":
                start, end, offset = (int(mapping[n], 16) // _PAGE_BYTES for n in ("start", "end", "offset"))
                resident = int(mapping["resident"]) * 1024 // _PAGE_BYTES
                for page, entry in _resident_pages(pagemap, start, end, resident):
                    if entry & _FILE_BACKED:  # otherwise it is a private copy, which is anonymous
                        yield mapping["device"], mapping["inode"], offset + page - start


def _resident_pages(pagemap: BinaryIO, start: int, end: int, count: int) -> Iterator[tuple[int, int]]:
    """Yield page numbers and their entries. Stop after ``count``, because databases map many gigabytes."""
    for first in range(start, end, _ENTRIES_PER_READ):
        if count <= 0:
            return
        size = _ENTRY_BYTES * min(_ENTRIES_PER_READ, end - first)
        entries = memoryview(os.pread(pagemap.fileno(), size, _ENTRY_BYTES * first)).cast("Q")
        for page, entry in enumerate(entries, first):
            if entry & _PRESENT:
                count -= 1
                yield page, entry


def total_cpu_seconds(process_ids: list[int]) -> float:
    """Return the CPU time of processes, and of their children that have exited."""
    exited_children = sum(int(ticks) for process_id in process_ids for ticks in _stat(process_id)[13:15])
    return sum(map(cpu_seconds, process_ids)) + exited_children / _TICKS_PER_SECOND


def _counters(process_ids: list[int]) -> _Counters:
    cpu = total_cpu_seconds(process_ids)
    try:
        return _Counters(cpu, _total(process_ids, "io", "write_bytes"))
    except PermissionError:
        return _Counters(cpu, None)


def _rates(before: _Counters, after: _Counters, seconds: float) -> dict[str, float | None]:
    written = None
    if before.written_bytes and after.written_bytes:  # 0 since the start: the files are on a tmpfs
        written = round((after.written_bytes - before.written_bytes) / 1e6 * 60 / seconds, 2)
    cpu_percent = round(100 * (after.cpu_seconds - before.cpu_seconds) / seconds, 2)
    return {"cpu_percent": cpu_percent, "written_mb_per_minute": written}


def _stat(process_id: int) -> list[str]:
    """Return the fields of /proc/PID/stat that follow the command name."""
    return Path(f"/proc/{process_id}/stat").read_text(errors="replace").rpartition(")")[2].split()


def _total(process_ids: list[int], file: str, field: str) -> int:
    """Return the sum of a field of /proc/PID/FILE."""
    lines = (line for one in process_ids for line in Path(f"/proc/{one}/{file}").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith(f"{field}:"))
