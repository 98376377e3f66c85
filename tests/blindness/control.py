"""The positive control: the same scanner must find every secret, in every form, where it is present."""

from __future__ import annotations

import os
from collections import Counter
from pathlib import Path

from hsm_pool.tools.chaos.checkers.secrets import Scanner
from tests.blindness.planted import Planted
from tests.support.canaries import holding_process
from tests.support.process_memory import Unreadable, scan_process
from tests.support.running_pool import RunningPool

_PADDING_BYTES = 512


class ControlFailed(Exception):
    """The scanner misses secrets that are present, so a scan without hits would prove nothing."""


def control_process(planted: Planted, scanner: Scanner) -> int:
    """Scan a process before and after it receives all secrets; return how many forms were found.

    Raises:
        ControlFailed: A form was missed, or the first scan had a hit.
        Unreadable: The kernel does not let this user read the memory of its own child process.
    """
    pieces = planted.pieces()
    with holding_process() as (process_id, give):
        if scan_process(scanner, process_id)[0]:
            raise ControlFailed("something was found in a process that holds nothing")
        give(pieces)
        found = scan_process(scanner, process_id)[0]
    return _count(planted, found, "a process")


def control_file(planted: Planted, scanner: Scanner, path: Path) -> int:
    """Scan a file that holds every piece between random bytes; return how many forms were found.

    Raises:
        ControlFailed: A form was missed.
    """
    with path.open("xb") as file:
        for number, (_, _, text) in enumerate(planted.pieces()):
            file.write(os.urandom(_PADDING_BYTES + number % 8) + text)
    found = scanner.scan_file(path)
    path.unlink()
    return _count(planted, found, "a file")


def _count(planted: Planted, found: Counter[str], where: str) -> int:
    wanted = {f"{name} ({form})" for name, form, _ in planted.pieces()}
    missed = sorted(wanted - set(found))
    if missed:
        raise ControlFailed(f"{len(missed)} forms in {where} were missed, among them {missed[:3]}")
    return len(wanted)


def partition_memory(pool: RunningPool, scanner: Scanner) -> dict[str, int]:
    """Return the imported keys found in the partitions' memory, which must contain the keys in use.

    Raises:
        Unreadable: Partitions are not dumpable: only root, or a user who may trace them, can read them.
        ControlFailed: The memory was read, but no imported key was found in any partition.
    """
    found: Counter[str] = Counter()
    for index in range(3):
        process_id = pool.process_id(index, "partition")
        if process_id is None:
            raise Unreadable(f"partition {index} does not run")
        found += scan_process(scanner, process_id)[0]
    keys = {hit: count for hit, count in found.items() if hit.startswith(("RSA", "EC", "oct"))}
    if not keys:
        raise ControlFailed("no imported key was found in a partition that has just used it")
    return keys
