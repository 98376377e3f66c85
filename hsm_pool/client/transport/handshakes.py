"""Decides how long a call waits for a new connection to a partition.

A paused partition accepts a TCP connection, but never completes the handshake. At first, a slow link looks
the same. The other partitions tell the two apart: a slow link delays their handshakes too.

A call waits here instead of inside gRPC for two reasons. It can give up without aborting the handshake, which
later calls may then use. And it is known not to have been sent, whereas a gRPC deadline leaves that open.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import grpc

from hsm_pool.client import real_clock
from hsm_pool.client.errors import PoolClosed, PoolUnreachable

_HEAD_START_SECONDS: Final = 0.25
"""The client connects to the other partitions only if a handshake takes longer than this."""
_SLOW_SECONDS: Final = _HEAD_START_SECONDS
"""A partition whose handshake has taken this long is tried after those that are connected."""
_LAG_SECONDS_MAX: Final = 0.75
"""How much longer a call waits once another partition is connected."""
_POLL_SECONDS_MIN: Final = 0.001
_POLL_SECONDS_MAX: Final = 0.05
_PENDING: Final = frozenset({grpc.ChannelConnectivity.IDLE, grpc.ChannelConnectivity.CONNECTING})
_STATES: Final = {state.value[0]: state for state in grpc.ChannelConnectivity}


class Handshakes:
    """Tracks the handshakes of one client. Thread-safe: a race only changes how long a call waits.

    Args:
        connect: Returns the state of a partition's channel, and starts a connection if the channel is idle.
        alternatives: The partitions that the client may use. Without any, a call waits until its deadline.
    """

    def __init__(
        self, connect: Callable[[int], grpc.ChannelConnectivity], alternatives: Sequence[int]
    ) -> None:
        self._connect = connect
        self._alternatives = alternatives
        self._started_at: dict[int, float] = {}
        self._lagging_since: dict[int, float] = {}
        self._connected: int | None = None
        """The partition that was last found to be connected."""

    def pause_for_any(self, deadline: float, on_slow: Callable[[int], None]) -> float:
        """Return the seconds to wait before asking again, or 0 if a call can make its first attempt.

        That is the case once any partition is connected, or every handshake has failed. Before that, each
        attempt would time out, and the call's target would count as failing. ``on_slow`` is called with each
        partition that is still in a slow handshake when another one is connected.

        Raises:
            PoolUnreachable: The deadline has passed.
        """
        first = self._connected or 0
        state = self._state(first)
        if state is grpc.ChannelConnectivity.READY and not self._started_at:
            self._connected = first
            return 0.0
        now = real_clock.monotonic()
        states = {first: state}
        elapsed = self._handshake_seconds(first, state, now)
        if self._connected is not None or state not in _PENDING or elapsed >= _HEAD_START_SECONDS:
            states = {index: self._state(index) for index in self._alternatives}
        seconds = {index: self._handshake_seconds(index, each, now) for index, each in states.items()}
        connected = [index for index, each in states.items() if each is grpc.ChannelConnectivity.READY]
        if connected:
            self._connected = connected[0]
            for index in states:
                if seconds[index] >= _SLOW_SECONDS:
                    on_slow(index)
        if connected or _PENDING.isdisjoint(states.values()):
            return 0.0
        return _next_poll(max(seconds.values()), deadline - now)

    def wait(self, index: int, seconds: float) -> float:
        """Block as :meth:`pause` requires, for at most ``seconds``. Return what is left of them."""
        deadline = real_clock.monotonic() + seconds
        while pause := self.pause(index, deadline):
            time.sleep(pause)
        return deadline - real_clock.monotonic()

    def pause(self, index: int, deadline: float) -> float:
        """Return the seconds to wait before asking again, or 0 if the handshake has succeeded or failed.

        Raises:
            PoolUnreachable: The deadline has passed, or the partition lags too far behind another one.
        """
        state = self._state(index)
        if state not in _PENDING:
            return 0.0
        now = real_clock.monotonic()
        elapsed = self._handshake_seconds(index, state, now)
        if elapsed >= _HEAD_START_SECONDS:
            others = [self._state(other) for other in self._alternatives if other != index]
            if grpc.ChannelConnectivity.READY in others:
                deadline = min(deadline, self._lagging_since.setdefault(index, now) + _LAG_SECONDS_MAX)
        return _next_poll(elapsed, deadline - now)

    def _handshake_seconds(self, index: int, state: grpc.ChannelConnectivity, now: float) -> float:
        return now - self._started_at.setdefault(index, now) if state in _PENDING else 0.0

    def _state(self, index: int) -> grpc.ChannelConnectivity:
        state = self._connect(index)
        if state is not grpc.ChannelConnectivity.CONNECTING:
            self._started_at.pop(index, None)
            self._lagging_since.pop(index, None)
        return state


def _next_poll(elapsed_seconds: float, left_seconds: float) -> float:
    if left_seconds <= 0:
        raise PoolUnreachable("the partition could not be reached; nothing was sent")
    return min(max(_POLL_SECONDS_MIN, elapsed_seconds / 10), _POLL_SECONDS_MAX, left_seconds)


def for_channels(channels: Sequence[grpc.Channel], *, is_pinned: bool = False) -> Handshakes:
    """Track synchronous channels, one for each partition. A pinned client uses only one of them."""
    return Handshakes(lambda index: _connect(channels[index]), () if is_pinned else range(len(channels)))


def _connect(channel: grpc.Channel) -> grpc.ChannelConnectivity:
    # The only public way to get the state is subscribe(), whose thread would block gevent.
    core: Any = channel
    while not hasattr(core, "check_connectivity_state"):  # each interceptor adds a layer
        core = getattr(core, "_channel", None)
        if core is None:  # an unknown wrapper: the call then waits inside gRPC
            return grpc.ChannelConnectivity.READY
    try:
        return _STATES[core.check_connectivity_state(True)]
    except ValueError:
        raise PoolClosed from None
