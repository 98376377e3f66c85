"""Marks the attempts of one gRPC call, so that an injected denial applies to all of them or to none.

A client that hedges ignores the response to its slower attempt. If only that attempt were denied, the caller
would never see the denial. The mark has no effect on authorization, and only a testing pool reads it.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Final

_KEY: Final = "mhsm-call-id"


def new_metadata() -> tuple[str, str]:
    return _KEY, os.urandom(8).hex()


def find(metadata: Iterable[tuple[str, str | bytes]]) -> str:
    """Return the call ID in a request's metadata, or "" if it has none."""
    return next((str(value) for key, value in metadata if key == _KEY), "")
