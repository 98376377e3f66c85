"""Speeds up the imports of a pool's process. Its main module must import this module first.

Until :func:`finish_imports`, the garbage collector is disabled, because it would repeatedly scan long-lived
modules, and dataclasses defer their methods (:mod:`~hsm_pool.common.deferred_methods`).
"""

from __future__ import annotations

import gc

from hsm_pool.common import deferred_methods

gc.disable()
deferred_methods.install()


def finish_imports() -> None:
    """Restore the defaults after the imports, excluding all existing objects from garbage collection."""
    deferred_methods.uninstall()
    gc.freeze()
    gc.enable()
