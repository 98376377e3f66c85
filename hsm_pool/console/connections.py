"""Closes idle connections when the console has too many. uvicorn would respond to everyone with 503."""

from __future__ import annotations

import asyncio
import time

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from hsm_pool.common.network.connections import LimitWarning

_warning = LimitWarning("console")


class EvictingProtocol(HttpToolsProtocol):
    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.opened_at = time.monotonic()
        super().connection_made(transport)
        if self.limit_concurrency and len(self.connections) >= self.limit_concurrency:
            _warning.log(self.limit_concurrency)
            # This connection is idle too, so it is the one to close if all others have a request in progress.
            idle = [
                other for other in self.connections if isinstance(other, EvictingProtocol) and other.is_idle
            ]
            oldest = min(idle, key=lambda other: other.opened_at)
            self.connections.discard(oldest)
            oldest.transport.abort()

    @property
    def is_idle(self) -> bool:
        return self.cycle is None or self.cycle.response_complete
