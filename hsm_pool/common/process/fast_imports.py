"""Pauses garbage collection while a process imports its modules. The main module must import this one first.

The collector would otherwise repeatedly scan the long-lived objects that imports create.
"""

from __future__ import annotations

import gc

gc.disable()


def finish_imports() -> None:
    """Re-enable garbage collection. Objects that already exist are excluded from future collections."""
    gc.freeze()
    gc.enable()
