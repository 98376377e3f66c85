"""The process's limit on open files, which also limits its connections."""

from __future__ import annotations

import resource
from typing import Final

_FILES_WANTED: Final = 65_536
"""More than any process needs. Hard limits can be a billion, and some programs size tables by the limit."""


def limit() -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def raise_limit() -> int:
    """Raise the soft limit as far as is useful and allowed, and return it. Child processes inherit it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, _FILES_WANTED)), hard))
    return limit()
