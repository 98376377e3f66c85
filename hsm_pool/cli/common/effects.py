"""Tracks whether the running command has changed anything. If it has, its failure is not ``definite``."""

from __future__ import annotations

import threading
from typing import Final

_CHANGED: Final = threading.Event()


def record_change() -> None:
    _CHANGED.set()


def has_changed() -> bool:
    return _CHANGED.is_set()


def reset() -> None:
    _CHANGED.clear()
