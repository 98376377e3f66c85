"""Parses times, and formats them as RFC 3339 in UTC. Timestamps of equal precision sort chronologically."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Literal

Precision = Literal["seconds", "milliseconds", "microseconds"]


def parse(text: str) -> datetime:
    """Return an ISO 8601 day or time in UTC, or raise ValueError. Without an offset, the text is in UTC."""
    moment = datetime.fromisoformat(text)
    try:
        return moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC)
    except OverflowError:
        raise ValueError("the time must be in the years 1 to 9999") from None


def from_datetime(moment: datetime, precision: Precision = "seconds") -> str:
    """Format a timezone-aware time, for example as ``2030-01-31T12:00:00Z``. Finer digits are truncated."""
    return moment.astimezone(UTC).isoformat(timespec=precision).replace("+00:00", "Z")


def from_unix(seconds: float, precision: Precision = "seconds") -> str:
    return from_datetime(datetime.fromtimestamp(seconds, UTC), precision)


def now(precision: Precision = "milliseconds") -> str:
    """Return the real time, by default in the format of audit records."""
    return from_datetime(datetime.now(UTC), precision)
