"""Checks whether a PKCS #11 server is listening on a socket."""

from __future__ import annotations

import socket
import time
from pathlib import Path
from typing import Final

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
    until = time.monotonic() + seconds
    while not is_listening(path):
        if time.monotonic() > until:
            return False
        time.sleep(_POLL_SECONDS)
    return True
