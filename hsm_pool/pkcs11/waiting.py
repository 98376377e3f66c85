"""Checks whether a PKCS #11 server is listening on a socket."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Final

from hsm_pool.client.waiting import wait_until

_POLL_SECONDS: Final = 0.1


def is_listening(path: Path) -> bool:
    """Return whether a Unix socket accepts connections."""
    with socket.socket(socket.AF_UNIX) as probe:
        try:
            probe.connect(str(path))
        except OSError:
            return False
    return True


def await_server(path: Path, seconds: float) -> bool:
    """Wait up to ``seconds`` for a server to accept connections; return whether it does."""
    return wait_until(lambda: is_listening(path), seconds, _POLL_SECONDS)
