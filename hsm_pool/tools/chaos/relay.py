"""Relays Ethernet frames between two hosts, delaying, holding or corrupting them.

This standalone program runs in the bridge namespace of :mod:`hsm_pool.tools.chaos.hosts`. It receives frames
sent to its own MAC address and forwards them in order to the receiver. When its standard input closes, it
forwards any queued frames and exits. It prints one line when it is ready, and another at the first frame that
it affects.

The kernel leaves checksums and segmentation to the network device, but virtual devices skip that work, so a
captured frame may be oversized or lack its checksum. Each frame is therefore relayed with the header that
tells the kernel which work is still pending (PACKET_VNET_HDR, packet(7)).
"""

from __future__ import annotations

import select
import socket
import sys
import time
from collections import deque
from typing import Final

DEVICE: Final = "relay"

_ALL_PROTOCOLS: Final = 3
_SOL_PACKET: Final = 263
_PACKET_VNET_HDR: Final = 15
"""See linux/if_ether.h and linux/if_packet.h."""
_VNET_HEADER_BYTES: Final = 10
"""Size of the struct virtio_net_hdr that precedes each frame."""
_FRAME_BYTES_MAX: Final = 2**17
_WAITING_BYTES_MAX: Final = 2**26
"""Queue limit. Frames that arrive while the queue is full are dropped, as on a router."""
_WAIT_SECONDS_MAX: Final = 3600.0
_ADDRESS: Final = 6
_ETHERNET: Final = 14
_TCP: Final = 6


def relay(own: bytes, receiver: bytes, late_seconds: float, one_in: int) -> None:
    """Forward Ethernet frames to ``receiver`` until standard input is closed.

    ``own`` and ``receiver`` are MAC addresses. An infinite ``late_seconds`` holds frames until the relay
    exits. One in ``one_in`` data frames is corrupted, or none if it is 0.
    """
    waiting: deque[tuple[float, bytes]] = deque()
    waiting_bytes = with_data = 0
    ended = False
    has_reported = False
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0) as link:
        link.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
        link.bind((DEVICE, _ALL_PROTOCOLS))
        print(flush=True)  # signal readiness
        while not ended or waiting:
            left = waiting[0][0] - time.monotonic() if waiting else _WAIT_SECONDS_MAX
            if ended or left <= 0:
                frame = waiting.popleft()[1]
                waiting_bytes -= len(frame)
                link.send(frame)
                continue
            readable, _, _ = select.select([link, sys.stdin], [], [], min(left, _WAIT_SECONDS_MAX))
            ended = readable == [sys.stdin]
            if link not in readable:
                continue
            taken = link.recv(_FRAME_BYTES_MAX)
            vnet_header, frame = taken[:_VNET_HEADER_BYTES], taken[_VNET_HEADER_BYTES:]
            if not frame.startswith(own) or waiting_bytes > _WAITING_BYTES_MAX:
                continue
            if one_in and (other := corrupt(frame)) != frame:
                with_data += 1
                frame = frame if with_data % one_in else other
            if not has_reported and with_data >= one_in:
                has_reported = True
                print(flush=True)
            frame = vnet_header + receiver + own + frame[2 * _ADDRESS :]
            waiting.append((time.monotonic() + late_seconds, frame))
            waiting_bytes += len(frame)


def corrupt(frame: bytes) -> bytes:
    """Corrupt a frame by swapping two 16-bit words of its TCP payload. The TCP checksum remains valid.

    The frame is returned unchanged if it is not TCP over IPv4, or if the second half of its payload has no
    two adjacent words that differ.
    """
    packet = frame[_ETHERNET:]
    if frame[_ETHERNET - 2 : _ETHERNET] != b"\x08\x00" or packet[9] != _TCP:
        return frame
    segment = _ETHERNET + 4 * (packet[0] & 15)
    data = segment + 4 * (frame[segment + 12] >> 4)
    end = _ETHERNET + int.from_bytes(packet[2:4], "big")
    for offset in range(data + (end - data) // 4 * 2, end - 3, 2):
        first, second = frame[offset : offset + 2], frame[offset + 2 : offset + 4]
        if first != second:
            return frame[:offset] + second + first + frame[offset + 4 :]
    return frame


def _parse_mac(address: str) -> bytes:
    return bytes.fromhex(address.replace(":", ""))


if __name__ == "__main__":
    relay(_parse_mac(sys.argv[1]), _parse_mac(sys.argv[2]), float(sys.argv[3]), int(sys.argv[4]))
