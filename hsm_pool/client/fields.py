"""The type of the keyword arguments of ``connect``, shared by the synchronous and asyncio clients."""

from __future__ import annotations

from typing import TypedDict

from hsm_pool.client.transport.token_cache import Credential


class PoolOptions(TypedDict, total=False):
    """Keyword arguments of Pool.connect and AsyncPool.connect."""

    token: str | None
    credential: Credential | None
    credential_scope: str
    partition: int | None
    timeout_seconds: float | None
    streaming: bool
