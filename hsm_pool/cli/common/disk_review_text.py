"""Formats the review of a disk recovery, so that the operator and the officers read the same text."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Final

_LAST_SECOND: Final = 253_402_300_799


def last_active(time_ms: int) -> str:
    """Return "" if the time is unknown."""
    seconds = time_ms // 1000
    if not 0 < seconds < _LAST_SECOND:
        return ""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


def lines(settings: Iterable[str], exceptions: Iterable[str]) -> list[str]:
    return [
        "the new pool has these settings; check them, because the files of a lost pool are not authenticated",
        *(f"  {setting}" for setting in settings),
        "the client that submits the last share keeps its initial roles, even if the lost pool revoked them",
        *(f"warning: {exception}" for exception in exceptions),
    ]
