"""Compiles the pool's code if the installer did not, as uv by default, or if the sources have changed.

The pool's processes cannot write bytecode from their sandboxes, so each would compile its modules at every
start.
"""

from __future__ import annotations

import importlib.util
import os
import struct
import sys
from collections.abc import Callable, Iterator
from typing import Final

from hsm_pool.node.process_control import trial_import

_LIBRARIES: Final = ("structlog", "shamir_mnemonic")
"""Two small libraries whose state stands for that of all others, which would take too long to check."""
_COMMAND_CODE: Final = (
    "hsm_pool.cli.main",
    "hsm_pool.cli.pool",
    "hsm_pool.tools.development.development_officers",
)


def ensure_compiled(on_progress: Callable[[str], None]) -> None:
    names = (*trial_import.PARTITION_CODE, *trial_import.OTHER_CODE, *_LIBRARIES)
    if any(any(stale_sources(directory)) for name in names for directory in _directories(name)):
        on_progress("the pool's code is being compiled")
        trial_import.run(trial_import.PARTITION_CODE + _LIBRARIES, trial_import.OTHER_CODE + _COMMAND_CODE)


def _directories(package: str) -> list[str]:
    spec = importlib.util.find_spec(package)
    return list(spec.submodule_search_locations or ()) if spec else []


def stale_sources(package: str) -> Iterator[str]:
    """Yield the modules below a package's directory whose bytecode is outdated, and can be written.

    This runs at every start, so it avoids pathlib, which would take several times as long.
    """
    cache = f"{package}/__pycache__"
    is_writable = os.access(cache if os.access(cache, os.F_OK) else package, os.W_OK)
    for entry in list(os.scandir(package)):
        name, _, suffix = entry.name.partition(".")
        if not name.isidentifier():
            continue
        if suffix == "py" and is_writable and entry.is_file():
            if not _is_current(f"{cache}/{name}.{sys.implementation.cache_tag}.pyc", entry.stat()):
                yield entry.path
        elif not suffix and os.access(f"{entry.path}/__init__.py", os.F_OK):
            yield from stale_sources(entry.path)


def _is_current(bytecode: str, source: os.stat_result) -> bool:
    """Compare a bytecode file's header with its source, as PEP 552 describes."""
    try:
        with open(bytecode, "rb", buffering=0) as file:  # noqa: PTH123
            is_hash_based, modified_at, size = struct.unpack("<4xIII", file.read(16))
    except (OSError, struct.error):
        return False
    return bool(is_hash_based) or (modified_at, size) == (int(source.st_mtime) % 2**32, source.st_size)
