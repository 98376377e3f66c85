"""Notices that the certificate of a running client expires, and that its file has been renewed.

A gRPC channel keeps the certificate with which it was created. Its connections outlive that certificate, so
the expiry shows only at the next handshake, which fails without a reason.
"""

from __future__ import annotations

import math
from datetime import datetime
from pathlib import Path
from typing import Final

from hsm_pool.client import real_clock
from hsm_pool.client.connection import Connection
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.transport import channels
from hsm_pool.errors import MHSMError

_MARGIN_SECONDS: Final = 3600.0
"""How long before the expiry a renewal is loaded. It allows for a long call, and for the pool's own clock."""


class CertificateWatch:
    """Watches one certificate. Create it before the channels, so that it cannot miss a renewal. Thread-safe.

    A client with a bearer token has no certificate, and passes None as ``client``.
    """

    def __init__(self, connection: Connection, client: str | None) -> None:
        self._client = client or ""
        self._file = Path(channels.identity_of(connection, client).certificate_file) if client else None
        self._expiry = self._stored_expiry()
        self._expires_at = self._expiry.timestamp() if self._expiry else math.inf

    def is_renewed(self) -> bool:
        """Return whether the certificate expires soon, and its file holds a valid one that lasts longer."""
        now = real_clock.time()
        if now < self._expires_at - _MARGIN_SECONDS:
            return False
        stored = self._stored_expiry()
        return stored is not None and stored.timestamp() > max(now, self._expires_at)

    def explain(self, error: MHSMError) -> MHSMError:
        """Rewrite the error of a failed connection if the certificate has expired, and return the error."""
        if self._expiry and isinstance(error, PoolUnreachable) and self._expires_at < real_clock.time():
            expired = channels.expiry_error(self._client, self._expiry)
            error.message, error.args = expired.message, expired.args
            error.metadata.update(expired.metadata)
        return error

    def _stored_expiry(self) -> datetime | None:
        try:
            return channels.expiry_of(self._file.read_bytes()) if self._file else None
        except OSError:  # the loaded certificate stays in use
            return None
