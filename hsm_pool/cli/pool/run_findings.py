"""Reads the compatibility findings of one ``mhsm run``: the requests that Azure would have rejected.

The findings are read over REST, because importing the gRPC client would add a noticeable delay to every run.
"""

from __future__ import annotations

import http.client
import json
import urllib.request
from types import SimpleNamespace

from hsm_pool.client import tokens
from hsm_pool.client.compat_summary import summary_lines
from hsm_pool.client.connection import Connection
from hsm_pool.common import issuer_server

_SECONDS = 3.0
_BYTES_MAX = 4 * 1024 * 1024


def summary(connection: Connection, since_ms: int) -> list[str]:
    """Return lines of text that summarize the recent requests that Azure would have rejected.

    Only requests since ``since_ms`` (Unix time in milliseconds) are included. The list is empty if the pool
    does not respond.
    """
    if connection.rest is None:
        return []
    try:
        token = tokens.development_token(connection, "administrator")["access_token"]
        request = urllib.request.Request(  # noqa: S310 - the pool's https URL
            f"{connection.rest.url}/_mhsm/compat/findings?since={since_ms}",
            headers={"Authorization": f"Bearer {token}"},
        )
        with issuer_server.opener(connection.rest.ca_file).open(request, timeout=_SECONDS) as response:
            findings = json.loads(response.read(_BYTES_MAX))["findings"]
    except (tokens.NoIssuer, OSError, ValueError, http.client.HTTPException):
        return []
    return summary_lines(SimpleNamespace(**finding) for finding in findings)
