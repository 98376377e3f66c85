"""The gRPC keepalive options of each kind of connection.

A silent peer is detected within the ping interval plus the ping timeout. A busy machine can stall a healthy
process for seconds, so the timeouts are generous: deadlines and hedging move single calls much sooner.
"""

from __future__ import annotations

from typing import Final


def options(
    *, interval_ms: int, timeout_ms: int, tcp_timeout_ms: int, while_idle: bool
) -> tuple[tuple[str, int], ...]:
    """Return channel or server options.

    Args:
        interval_ms: The silence after which a ping is sent.
        timeout_ms: How long the peer's process may take to respond to a ping.
        tcp_timeout_ms: How long the peer's kernel may take to acknowledge data.
        while_idle: Whether to ping also while no call is active.
    """
    return (
        ("grpc.keepalive_time_ms", interval_ms),
        # Despite its name, grpcio uses this only for TCP_USER_TIMEOUT, which misses a paused process.
        ("grpc.keepalive_timeout_ms", tcp_timeout_ms),
        ("grpc.keepalive_permit_without_calls", int(while_idle)),
        ("grpc.http2.ping_timeout_ms", timeout_ms),
        ("grpc.http2.max_pings_without_data", 0),
    )


CLIENT: Final = options(interval_ms=2_000, timeout_ms=8_000, tcp_timeout_ms=1_000, while_idle=True)
PEER: Final = options(interval_ms=10_000, timeout_ms=5_000, tcp_timeout_ms=5_000, while_idle=False)
ETCD: Final = options(interval_ms=10_000, timeout_ms=5_000, tcp_timeout_ms=1_000, while_idle=False)
"""etcd closes connections that ping more often than every 5 s, or while no call is active."""
SERVER: Final = options(interval_ms=60_000, timeout_ms=60_000, tcp_timeout_ms=20_000, while_idle=True)
"""By default, a vanished client would keep its streams for two hours."""
