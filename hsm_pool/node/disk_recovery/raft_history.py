"""Compares the logs of two etcd members, to find entries that were never committed. It does no I/O."""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass

from hsm_pool.node.etcd.wal import Log


@dataclass(frozen=True, slots=True)
class RaftHistory:
    terms: tuple[tuple[int, int], ...] = ()
    """The first known index of each term, with that term."""
    commit_index: int = 0
    last_index: int = 0

    @staticmethod
    def of(log: Log) -> RaftHistory:
        # An entry whose checksum was not verified may have a wrong term. Terms never decrease, so each is
        # limited to that of its successor: an error can then only prevent a drop.
        terms: list[tuple[int, int]] = []
        entries = [*log.applied, *log.entries]
        for entry in reversed(entries):
            term = entry.term
            if terms and term >= terms[-1][1]:
                term = terms.pop()[1]
            terms.append((entry.index, term))
        last_index = entries[-1].index if entries else 0
        return RaftHistory(tuple(reversed(terms)), log.commit_index, last_index)

    def first_overruled(self, other: RaftHistory) -> int | None:
        """Return the first uncommitted index that ``other`` proves can never be committed, if there is one.

        That is so if ``other`` has committed an entry of a later term, at that index or before it.
        """
        committed = min(other.commit_index, other.last_index)
        for index in range(self.commit_index + 1, self.last_index + 1):
            if other._term_at(min(index, committed)) > self._term_at(index):
                return index
        return None

    def _term_at(self, index: int) -> int:
        """Return 0 for an index before the first known one."""
        position = bisect_right(self.terms, index, key=lambda term: term[0])
        if position == 0:
            return 0
        return self.terms[position - 1][1]
