"""Speeds up a server process's imports. Its main module must import this module first.

It stops structlog from loading rich, which is only needed for terminal colors. It also disables the garbage
collector, which would repeatedly scan long-lived modules. Together these save a sixth of a partition's import
time.
"""

from __future__ import annotations

import gc
import sys

gc.disable()
if "rich" not in sys.modules:
    sys.modules["rich"] = None  # type: ignore[assignment]  # so that its import fails
    import structlog  # noqa: F401

    del sys.modules["rich"]


def finish_imports() -> None:
    """Re-enable garbage collection after the imports, excluding all existing objects from it."""
    gc.freeze()
    gc.enable()
