"""Summarizes consecutive audit records, so that a query can tell whether it needs to read them.

A log is not sorted by time. A record has the time when its request began but is written at the end, a write
has the time of the partition that served it, and a clock can step back by any amount. A summary therefore
states the exact range of its records' times.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

RESET: Final = "Reset"
_RESET_FIELD: Final = f'"operationName":"{RESET}"'.encode()
_TIME_FIELD: Final = re.compile(rb'"time":"([12]\d{3}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z)"\}')
"""Fields are sorted by name, so this ends each record."""
_TIME_FIELD_BYTES: Final = len('"time":"2026-01-31T12:00:00.000Z"}')
_BEFORE_ALL: Final = "0"
_AFTER_ALL: Final = "9"


class Summary(NamedTuple):
    """The default is the summary of no records."""

    earliest: str = _AFTER_ALL
    latest: str = _BEFORE_ALL
    has_reset: bool = False
    """The last reset starts the default period of an access report."""

    @staticmethod
    def of(records: Iterable[bytes]) -> Summary:
        """If a record's time is damaged, the result excludes nothing."""
        earliest, latest, has_reset = _AFTER_ALL.encode(), _BEFORE_ALL.encode(), False
        for record in records:
            match = _TIME_FIELD.fullmatch(record, len(record) - _TIME_FIELD_BYTES)
            if match is None:
                return Summary(_BEFORE_ALL, _AFTER_ALL, has_reset=True)
            time = match[1]
            if time < earliest:
                earliest = time
            if time > latest:
                latest = time
            has_reset = has_reset or _RESET_FIELD in record
        return Summary(earliest.decode(), latest.decode(), has_reset)

    def merge(self, other: Summary) -> Summary:
        return Summary(
            min(self.earliest, other.earliest),
            max(self.latest, other.latest),
            self.has_reset or other.has_reset,
        )

    def document(self) -> dict[str, str | bool]:
        return {"earliest": self.earliest, "latest": self.latest, "reset": self.has_reset}

    @staticmethod
    def from_document(document: Any) -> Summary:
        """Raise KeyError or TypeError if a field is missing or has the wrong type."""
        summary = Summary(document["earliest"], document["latest"], document["reset"])
        if tuple(map(type, summary)) != (str, str, bool):
            raise TypeError("earliest and latest must be strings, and reset a boolean")
        return summary
