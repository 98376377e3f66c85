"""Stand-ins for the asynchronous helpers."""

from __future__ import annotations

from devtools_testutils import recorded_by_proxy as recorded_by_proxy_async

__all__ = ["recorded_by_proxy_async"]
