"""The benchmark's memory figure does not depend on other processes that map the same files."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from benchmarks import footprint

MIB = 16
MAPS_FILE = """
import mmap, sys
with open(sys.argv[1], "rb") as file:
    mapped = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
mapped[::mmap.PAGESIZE]
print(flush=True)
sys.stdin.read()
"""


@contextmanager
def mapping(file: Path) -> Iterator[int]:
    command = [sys.executable, "-I", "-S", "-c", MAPS_FILE, str(file)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        yield process.pid


def file_mib(*process_ids: int) -> float:
    figures = footprint.memory(list(process_ids))
    return figures["pss_mib"] - figures["anonymous_mib"]


def test_a_mapped_file_counts_once_and_in_full(tmp_path: Path) -> None:
    shared, other = tmp_path / "shared", tmp_path / "other"
    for file in (shared, other):
        file.write_bytes(bytes(MIB * 1024 * 1024))
    with mapping(shared) as first:
        alone = file_mib(first)
        with mapping(shared) as second, mapping(other) as third:
            assert {first, second, third} < set(footprint.with_descendants([os.getpid()]))
            assert file_mib(first) == pytest.approx(alone, abs=2)
            assert file_mib(first, second) == pytest.approx(alone, abs=2)
            assert file_mib(first, third) == pytest.approx(alone + MIB, abs=2)
