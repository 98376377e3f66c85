"""Tracks whether this process has changed a pool or a file. A command's failure is then not ``definite``."""

from __future__ import annotations

_has_changed = False  # without a lock, which a fork could inherit in the locked state


def record_change() -> None:
    global _has_changed
    _has_changed = True


def has_changed() -> bool:
    return _has_changed


def reset() -> None:
    global _has_changed
    _has_changed = False
