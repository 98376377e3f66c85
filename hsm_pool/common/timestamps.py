"""Formats times as RFC 3339 timestamps in UTC. Those of equal precision sort in chronological order."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Literal

Precision = Literal["seconds", "milliseconds", "microseconds"]


def from_datetime(moment: datetime, precision: Precision = "seconds") -> str:
    """Format a timezone-aware time, for example as ``2030-01-31T12:00:00Z``. Finer digits are truncated."""
    return moment.astimezone(UTC).isoformat(timespec=precision).replace("+00:00", "Z")


def from_unix(seconds: float, precision: Precision = "seconds") -> str:
    return from_datetime(datetime.fromtimestamp(seconds, UTC), precision)


def now(precision: Precision = "milliseconds") -> str:
    """Return the real time, by default in the format of audit records."""
    return from_datetime(datetime.now(UTC), precision)
