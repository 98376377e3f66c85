"""A Resource Manager client for benchmarks, which reaches a pool through its gateway."""

from __future__ import annotations

import http.client
import json
import ssl
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

from hsm_pool.common import azure_hosts

_TIMEOUT_SECONDS = 60


class CloudClient:
    """Signs in as the principal that ``mhsm env --proxy OPTIONS`` describes."""

    def __init__(self, directory: Path, *options: str) -> None:
        command = [
            sys.executable,
            "-m",
            "hsm_pool.cli",
            "env",
            "--proxy",
            "--json",
            f"--data-dir={directory}",
        ]
        self.variables: dict[str, str] = json.loads(subprocess.check_output([*command, *options]))
        self.subscription = f"/subscriptions/{self.variables['AZURE_SUBSCRIPTION_ID']}"
        self._context = ssl.create_default_context(cafile=self.variables["SSL_CERT_FILE"])
        form = {
            "grant_type": "client_credentials",
            "client_id": self.variables["AZURE_CLIENT_ID"],
            "client_secret": self.variables["AZURE_CLIENT_SECRET"],
            "scope": f"https://{azure_hosts.RESOURCE_MANAGER}/.default",
        }
        token = self._send(azure_hosts.LOGIN, "POST", "/common/oauth2/v2.0/token", urlencode(form), {})
        self._headers = {
            "Authorization": f"Bearer {token['access_token']}",
            "Content-Type": "application/json",
        }

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request and return the JSON of its response, which must be a success."""
        content = None if body is None else json.dumps(body)
        target = f"{path}?api-version=2023-07-01"
        return self._send(azure_hosts.RESOURCE_MANAGER, method, target, content, self._headers)

    def _send(self, host: str, method: str, target: str, body: str | None, headers: dict[str, str]) -> Any:
        proxy = urlsplit(self.variables["HTTPS_PROXY"]).netloc
        connection = http.client.HTTPSConnection(proxy, timeout=_TIMEOUT_SECONDS, context=self._context)
        with closing(connection):
            connection.set_tunnel(host, http.client.HTTPS_PORT)
            connection.request(method, target, body, headers)
            response = connection.getresponse()
            content = response.read()
        if response.status >= http.client.BAD_REQUEST:
            raise RuntimeError(f"{method} {target}: {response.status} {content.decode()}")
        return json.loads(content or "null")
