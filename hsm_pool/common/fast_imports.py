"""Speeds up imports when a process starts. The process's main module must import this module first.

Importing this module has two effects, which last until :func:`finish_imports` is called. It disables the
garbage collector, which would repeatedly scan the long-lived objects that imports create. It also makes
dataclasses compile their methods on first use (see :mod:`~hsm_pool.common.deferred_methods`).
"""

from __future__ import annotations

import gc

from hsm_pool.common import deferred_methods

gc.disable()
deferred_methods.install()


def finish_imports() -> None:
    """Re-enable garbage collection and normal dataclass creation. Call this after the imports.

    Objects that already exist are excluded from future garbage collections.
    """
    deferred_methods.uninstall()
    gc.freeze()
    gc.enable()
