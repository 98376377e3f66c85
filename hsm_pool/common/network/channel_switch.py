"""Disconnects gRPC channels for a while, without the knowledge of the code that uses them."""

from __future__ import annotations

from functools import partialmethod
from typing import Any, Final, Self, cast

import grpc

_NOWHERE: Final = "unix:/dev/null"
"""Not a socket, so gRPC fails each call as it does for any server that refuses the connection."""


class ChannelSwitch:
    """While ``is_cut``, no new call on an attached channel reaches its server. Thread-safe."""

    def __init__(self) -> None:
        self.is_enabled = False
        """If false, :meth:`attach` has no effect, and so adds no cost to a call."""
        self.is_cut = False

    def attach(self, channel: grpc.Channel) -> grpc.Channel:
        if not self.is_enabled:
            return channel
        return cast("grpc.Channel", _Channel(self, channel, grpc.insecure_channel(_NOWHERE)))


class _Switched:
    """Forwards each use to one of two channels, or to the same method of one of them."""

    def __init__(self, switch: ChannelSwitch, connected: Any, disconnected: Any) -> None:
        self._switch = switch
        self._connected = connected
        self._disconnected = disconnected

    def _select(self) -> Any:
        return self._disconnected if self._switch.is_cut else self._connected

    def __getattr__(self, name: str) -> Any:
        return getattr(self._select(), name)


class _Method(_Switched):
    def __call__(self, *arguments: Any, **options: Any) -> Any:
        return self._select()(*arguments, **options)

    def __getattr__(self, name: str) -> _Method:
        """A caller may store ``future`` or ``with_call``, and use it later."""
        return _Method(self._switch, getattr(self._connected, name), getattr(self._disconnected, name))


class _Channel(_Switched):
    def _create_method(self, kind: str, *arguments: Any, **options: Any) -> _Method:
        connected = getattr(self._connected, kind)(*arguments, **options)
        disconnected = getattr(self._disconnected, kind)(*arguments, **options)
        return _Method(self._switch, connected, disconnected)

    unary_unary = partialmethod(_create_method, "unary_unary")
    unary_stream = partialmethod(_create_method, "unary_stream")
    stream_unary = partialmethod(_create_method, "stream_unary")
    stream_stream = partialmethod(_create_method, "stream_stream")

    def close(self) -> None:
        self._connected.close()
        self._disconnected.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
