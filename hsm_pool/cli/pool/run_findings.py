"""Reads the compatibility findings of one ``mhsm run``: the requests that Azure would have rejected.

The findings are read over REST, because importing the gRPC client would add a noticeable delay to every run.
"""

from __future__ import annotations

import http.client
import json
import urllib.request
from types import SimpleNamespace

from hsm_pool.client import tokens
from hsm_pool.client.compat_summary import no_response_from, summary_lines
from hsm_pool.client.connection import Connection
from hsm_pool.common import issuer_server

_SECONDS = 3.0
_ATTEMPTS_MAX = 2
"""An incomplete report is requested again, because a busy partition may have missed the short timeout."""
_BYTES_MAX = 4 * 1024 * 1024


def summary(connection: Connection, since_ms: int) -> list[str]:
    """Return lines of text that summarize the recent requests that Azure would have rejected.

    Only requests since ``since_ms`` (Unix time in milliseconds) are included. The list is empty if the pool
    does not respond. If a partition does not respond, the last line says so.
    """
    if connection.rest is None:
        return []
    try:
        token = tokens.development_token(connection, "administrator")["access_token"]
        request = urllib.request.Request(  # noqa: S310 - the pool's https URL
            f"{connection.rest.url}/_mhsm/compat/findings?since={since_ms}",
            headers={"Authorization": f"Bearer {token}"},
        )
        opener = issuer_server.opener(connection.rest.ca_file)
        for _ in range(_ATTEMPTS_MAX):
            with opener.open(request, timeout=_SECONDS) as response:
                report = json.loads(response.read(_BYTES_MAX))
            if not report["missing_partitions"]:
                break
    except (tokens.NoIssuer, OSError, ValueError, http.client.HTTPException):
        return []
    lines = summary_lines(SimpleNamespace(**finding) for finding in report["findings"])
    if missing := report["missing_partitions"]:
        lines.append(f"compatibility findings may be missing: {no_response_from(missing)}")
    return lines
