"""The request that tells a waiting process which command to run."""

from __future__ import annotations

import errno
import fcntl
import json
import os
import socket
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

_BYTES_MAX: Final = 128 * 1024
_DESCRIPTORS_MAX: Final = 16


class Launch(NamedTuple):
    command: Sequence[str]
    """A result of :func:`hsm_pool.common.process.interpreter.module_command`."""
    environment: Mapping[str, str]
    user_id: int | None = None
    capabilities: Sequence[str] = ()


def create_channel() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(type=socket.SOCK_SEQPACKET)


def send(channel: socket.socket, request: Launch, descriptors: Mapping[int, int]) -> None:
    """Send without blocking, or raise OSError. ``descriptors`` maps the receiver's numbers to ours."""
    message = json.dumps([request, list(descriptors)]).encode()
    if len(message) > _BYTES_MAX:
        raise OSError(errno.E2BIG, os.strerror(errno.E2BIG))
    channel.setblocking(False)
    socket.send_fds(channel, [message], list(descriptors.values()))


def receive(channel: socket.socket) -> tuple[Launch, dict[int, int]]:
    """Wait for the request and its descriptors. Exit if the sender closes the channel instead."""
    message, received, _, _ = socket.recv_fds(channel, _BYTES_MAX, _DESCRIPTORS_MAX)
    if not message:
        os._exit(0)
    fields, numbers = json.loads(message)
    return Launch(*fields), dict(zip(numbers, received, strict=True))


def install(request: Launch, descriptors: Mapping[int, int]) -> None:
    """Adopt a received environment and descriptors. Close the channel first, because its number is reused."""
    os.environ.clear()
    os.environ.update(request.environment)
    # A descriptor may have arrived with the number that another one needs.
    moved = {}
    for number, received in descriptors.items():
        moved[number] = fcntl.fcntl(received, fcntl.F_DUPFD, max(descriptors) + 1)
        os.close(received)
    for number, descriptor in moved.items():
        os.dup2(descriptor, number)
        os.close(descriptor)
