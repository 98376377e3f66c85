"""Speeds up a server process's imports. Its main module must import this module first.

Until :func:`finish_imports`, the garbage collector is disabled, because it would repeatedly scan long-lived
modules, and dataclasses defer their methods (:mod:`~hsm_pool.common.deferred_methods`).
"""

from __future__ import annotations

import gc
import importlib
import sys
from types import ModuleType
from typing import Any

from hsm_pool.common import deferred_methods


def _import_structlog() -> None:
    """Import structlog without the libraries that it needs only for colors, greenlets and async methods.

    The servers use none of these. structlog's async methods, such as ``ainfo``, do not work afterwards.
    """
    # None makes an import fail, which structlog accepts for its optional dependencies.
    replacements: dict[str, Any] = {"rich": None, "greenlet": None, "asyncio": ModuleType("asyncio")}
    hidden = {name: module for name, module in replacements.items() if name not in sys.modules}
    sys.modules.update(hidden)
    try:
        importlib.import_module("structlog")
    finally:
        for name in hidden:
            del sys.modules[name]


def finish_imports() -> None:
    """Restore the defaults after the imports, excluding all existing objects from garbage collection."""
    deferred_methods.uninstall()
    gc.freeze()
    gc.enable()


gc.disable()
deferred_methods.install()
_import_structlog()
