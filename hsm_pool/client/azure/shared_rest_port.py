"""HTTPS connections to the REST port that a pool's partitions share.

The kernel also assigns connections to a paused partition. The supervisor then resets them, and removes that
partition from the port. No request has been sent at that point, so it is safe to connect again.
"""

from __future__ import annotations

import http.client
import ssl
import urllib.request
from collections.abc import Callable


def retry_after_reset(connect: Callable[[], None]) -> None:
    """Connect, and try a second time if the TLS handshake is reset."""
    try:
        connect()
    except (ConnectionResetError, ssl.SSLEOFError):
        connect()


class SharedPortConnection(http.client.HTTPSConnection):
    def connect(self) -> None:
        retry_after_reset(super().connect)


class _Handler(urllib.request.HTTPSHandler):
    def __init__(self, ca_file: str) -> None:
        self._tls = ssl.create_default_context(cafile=ca_file)
        super().__init__(context=self._tls)

    def https_open(self, request: urllib.request.Request) -> http.client.HTTPResponse:
        return self.do_open(SharedPortConnection, request, context=self._tls)


def opener(ca_file: str) -> urllib.request.OpenerDirector:
    """Build a URL opener that uses a :class:`SharedPortConnection`, without proxies or redirects."""
    director = urllib.request.OpenerDirector()
    director.add_handler(_Handler(ca_file))
    director.add_handler(urllib.request.HTTPErrorProcessor())
    director.add_handler(urllib.request.HTTPDefaultErrorHandler())
    return director
