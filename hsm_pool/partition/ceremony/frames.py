"""Length-prefixed protobuf messages over a pipe, with a size limit."""

from __future__ import annotations

import struct
from typing import IO, TypeVar

from google.protobuf.message import Message

FRAME_BYTES_MAX = 1024 * 1024

M = TypeVar("M", bound=Message)


def write_frame(stream: IO[bytes], message: Message) -> None:
    """Write one message and flush it.

    Raises:
        OSError: The other process has closed the pipe.
    """
    body = message.SerializeToString()
    stream.write(struct.pack(">I", len(body)) + body)
    stream.flush()


def read_frame(stream: IO[bytes], kind: type[M]) -> M | None:
    """Read one message; None at the end of the stream.

    Raises:
        ValueError: The frame is too large or truncated.
    """
    prefix = stream.read(4)
    if not prefix:
        return None
    if len(prefix) < 4:
        raise ValueError("the length prefix of the frame is truncated")
    (length,) = struct.unpack(">I", prefix)
    if length > FRAME_BYTES_MAX:
        raise ValueError(f"a frame must be at most {FRAME_BYTES_MAX} bytes, got {length}")
    body = stream.read(length)
    if len(body) < length:
        raise ValueError(f"the frame is truncated: expected {length} bytes, got {len(body)}")
    return kind.FromString(body)
