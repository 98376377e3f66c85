"""Reads a log's records from disk in order, and skips the files and blocks that a query does not need.

The header of each record file summarizes the file before it. The reader summarizes whatever else it reads,
in blocks, and caches the results. It therefore reads the newest file, and the files that release 1.9 or
earlier wrote, in full only once.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import reduce
from itertools import islice, zip_longest
from pathlib import Path
from typing import Final, NamedTuple

from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.partition.audit import files, framing
from hsm_pool.partition.audit.summary import Summary

BLOCK_RECORDS: Final = 256
_CACHED_FILES_MAX: Final = 128
"""Blocks are cached for this many files, which is twice the default retention."""

Excludes = Callable[[Summary], bool]
"""Returns whether none of the summarized records is wanted."""


class _Block(NamedTuple):
    offset: int
    summary: Summary


class LogReader:
    """Reads the log in ``directory``. Thread-safe: threads that cache the same entry store the same value.

    If ``report_error`` is given, it gets the error of each unreadable file, and reading continues.
    """

    def __init__(self, directory: Path, report_error: Callable[[Exception], None] | None = None) -> None:
        self.directory = directory
        self._report_error = report_error
        self._summaries: dict[range, Summary] = {}
        """The summaries of finished files, by the indexes up to the next file."""
        self._blocks: dict[int, dict[int, _Block]] = {}
        """The complete blocks of each file. Files and blocks are keyed by the index of their first record."""

    def records(self, start: int = 0, end: int = sys.maxsize) -> Iterator[tuple[int, bytes]]:
        """Yield the index and content of each retained record from ``start`` to before ``end``."""
        return ((index, record) for index, record in self.scan(start, end, None) if record is not None)

    def scan(self, start: int, end: int, excludes: Excludes | None) -> Iterator[tuple[int, bytes | None]]:
        """Like :meth:`records`, but omit the files and blocks whose summary is excluded.

        An index with None means that the scan has passed it. There is one for each record that was read only
        to summarize it, and one for each omitted file, so that the caller can limit the work.

        Raises:
            OSError: A file cannot be read.
            Unreadable: A file has an overlong line.
        """
        paths = files.list_files(self.directory, files.RECORDS)
        self._forget_removed(paths)
        for path, following in zip_longest(paths, paths[1:]):
            stop = files.first_in_name(following) if following else sys.maxsize
            indexes = range(files.first_in_name(path), stop)
            if indexes.stop <= start or indexes.start >= end:
                continue
            summary = self._summary(indexes, following) if excludes and following else None
            if excludes and summary and excludes(summary):
                yield min(indexes.stop, end) - 1, None
                continue
            try:
                yield from self._scan_file(path, indexes, range(start, end), excludes)
            except (OSError, files.Unreadable) as error:
                if self._report_error is None:
                    raise
                self._report_error(error)

    def _forget_removed(self, paths: list[Path]) -> None:
        if len(self._summaries) > 2 * len(paths):
            self._summaries.clear()
        if len(self._blocks) > _CACHED_FILES_MAX:
            self._blocks.clear()

    def _summary(self, indexes: range, following: Path) -> Summary | None:
        if indexes not in self._summaries:
            with suppress(OSError, files.Unreadable):  # a damaged header hides no record
                _check_regular(following)
                previous = files.read_header(following).previous
                if previous and previous.first == indexes.start:  # else a file between the two is missing
                    self._summaries[indexes] = previous.summary
        return self._summaries.get(indexes)

    def _scan_file(
        self, path: Path, indexes: range, wanted: range, excludes: Excludes | None
    ) -> Iterator[tuple[int, bytes | None]]:
        def is_unwanted(index: int) -> bool:
            return index + BLOCK_RECORDS <= wanted.start or bool(excludes and excludes(blocks[index].summary))

        _check_regular(path)
        index = indexes.start
        blocks = self._blocks.setdefault(indexes.start, {})
        entries = framing.read_records(path)
        while True:
            target = index
            while target + BLOCK_RECORDS in blocks and is_unwanted(target):
                target += BLOCK_RECORDS
            # If the file was modified, the cached position is wrong, and reading on replaces it.
            if target > index and framing.starts_record(path, blocks[target].offset):
                index, entries = target, framing.read_records(path, blocks[target].offset)
            # Later lines may belong to a write that is rolled back.
            block = list(islice(entries, max(0, min(BLOCK_RECORDS, wanted.stop - index))))
            summary = Summary.of(record for _, record in block)
            if len(block) == BLOCK_RECORDS:
                blocks[index] = _Block(block[0][0], summary)
            elif index + len(block) == indexes.stop:
                earlier = (blocks[each].summary for each in range(indexes.start, index, BLOCK_RECORDS))
                self._summaries[indexes] = reduce(Summary.merge, earlier, summary)
            is_excluded = excludes is not None and excludes(summary)
            for position, (_, record) in enumerate(block, index):
                if position >= wanted.start:
                    yield position, None if is_excluded else record
            if len(block) < BLOCK_RECORDS:
                return
            index += BLOCK_RECORDS


def _check_regular(path: Path) -> None:
    os.close(open_regular_file(path, os.O_RDONLY))  # a pipe would block the reader
