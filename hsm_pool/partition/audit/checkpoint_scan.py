"""Reads a partition's checkpoint files once after a start, so that damage shows without a verification."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from hsm_pool.partition.audit import files
from hsm_pool.partition.audit.checkpoint_lines import CheckpointLines
from hsm_pool.partition.audit.cosignatures import Cosignatures
from hsm_pool.partition.audit.signers import Signers

LINES_PER_STEP: Final = 200
"""Each line has a signature. A full file takes seconds of CPU time, which must not delay the requests."""


class CheckpointScan:
    """Call :meth:`step` from the thread that appends to the files, so that no line is read half written."""

    def __init__(self, directory: Path, name: str, partition: int, signers: Signers) -> None:
        self._name = name
        self._partition = partition
        self._signers = signers
        self._results = self._check_files(directory)
        self.damaged_file = ""

    def step(self) -> None:
        if not self.damaged_file:
            self.damaged_file = next(filter(None, itertools.islice(self._results, LINES_PER_STEP)), "")

    def _check_files(self, directory: Path) -> Iterator[str]:
        """Yield a result for each line: the name of its file if it is damaged, or else ""."""
        for path in reversed(files.list_files(directory, files.CHECKPOINTS)):
            # Each file lists its own signers. Retention can delete any file during the scan.
            lines = CheckpointLines(self._name, self._partition, self._signers, Cosignatures())
            try:
                for line in files.read_lines(path):
                    yield path.name if lines.error_in(line, path.name) else ""
            except FileNotFoundError:
                continue
            except (files.Unreadable, OSError):
                yield path.name
