"""Calls Azure's production host names through a pool's gateway, configured by environment variables only."""

from __future__ import annotations

import base64
import http.client
import json
import ssl
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

from tests.support.rest_client import Reply, read_reply
from tests.support.running_pool import SECONDS_MIN, mhsm

MANAGEMENT = "https://management.azure.com"


def proxy_variables(directory: Path, *options: str) -> dict[str, str]:
    """Return what ``mhsm env --proxy`` exports."""
    return json.loads(mhsm("env", "--proxy", "--json", "--data-dir", str(directory), *options).stdout)


class GatewayClient:
    """A program that signs in with its client secret."""

    def __init__(self, directory: Path, *options: str, region: str = "") -> None:
        self._proxy_headers = {}
        if region:
            credentials = base64.b64encode(f"{region}:region".encode()).decode()
            self._proxy_headers["Proxy-Authorization"] = f"Basic {credentials}"
        self.variables = proxy_variables(directory, *options)
        self.client_id = self.variables["AZURE_CLIENT_ID"]
        self.subscription = f"{MANAGEMENT}/subscriptions/{self.variables['AZURE_SUBSCRIPTION_ID']}"
        self._context = ssl.create_default_context(cafile=self.variables["SSL_CERT_FILE"])
        self._tokens: dict[str, str] = {}

    def token(self, resource: str) -> str:
        if resource not in self._tokens:
            form = {
                "grant_type": "client_credentials",
                "client_id": self.client_id,
                "client_secret": self.variables["AZURE_CLIENT_SECRET"],
                "scope": f"{resource}/.default",
            }
            url = "{AZURE_AUTHORITY_HOST}{AZURE_TENANT_ID}/oauth2/v2.0/token".format_map(self.variables)
            self._tokens[resource] = self.send("POST", url, urlencode(form).encode()).value["access_token"]
        return self._tokens[resource]

    def call(self, method: str, url: str, body: Any = None) -> Reply:
        """Send an authenticated request. Raises OSError if the gateway rejects the host."""
        management = url.startswith(MANAGEMENT)
        host = urlsplit(url).netloc
        resource = f"https://{host.partition('.')[2] if host.endswith('.azure.net') else host}"
        if "?" not in url:
            url += f"?api-version={'2023-07-01' if management else '7.5'}"
        headers = {"Authorization": f"Bearer {self.token(resource)}", "Content-Type": "application/json"}
        reply = self.send(method, url, None if body is None else json.dumps(body).encode(), headers)
        return self.call("GET", f"https://{host}{link}") if (link := reply.after_empty_page) else reply

    def send(self, method: str, url: str, body: bytes | None = None, headers: Any = ()) -> Reply:
        """Send a request as it is."""
        target = urlsplit(url)
        with closing(self.tunnel(target.netloc)) as connection:
            connection.request(method, f"{target.path}?{target.query}", body, dict(headers))
            return read_reply(connection.getresponse())

    def tunnel(self, host: str, seconds: float = SECONDS_MIN) -> http.client.HTTPSConnection:
        """Return a connection through the gateway. Its first request opens it."""
        proxy = urlsplit(self.variables["HTTPS_PROXY"])
        connection = http.client.HTTPSConnection(proxy.netloc, timeout=seconds, context=self._context)
        connection.set_tunnel(host, 443, self._proxy_headers)
        return connection
