"""Formats the review of a disk recovery, so that the operator and the officers read the same text."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from hsm_pool.common import timestamps

_LAST_SECOND: Final = 253_402_300_799


def last_active(time_ms: int) -> str:
    """Return "" if the time is unknown."""
    seconds = time_ms // 1000
    if not 0 < seconds < _LAST_SECOND:
        return ""
    return timestamps.from_unix(seconds)


def lines(settings: Iterable[str], exceptions: Iterable[str]) -> list[str]:
    return [
        "the new pool has these settings; check them, because the files of a lost pool are not authenticated",
        *(f"  {setting}" for setting in settings),
        "the client that submits the last share keeps its initial roles, even if the lost pool revoked them",
        *(f"warning: {exception}" for exception in exceptions),
    ]
