"""A REST client that knows only the variables that ``mhsm env`` printed; standard library only."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import ssl
from typing import Any
from urllib.parse import urlencode, urlsplit

from tests.support.running_pool import until

_VAULTS = "/subscriptions/any/resourceGroups/any/providers/Microsoft.KeyVault/vaults"
DOCUMENTS = {
    "": (
        "/keys/p-256",
        "/keys/p-256/rotationpolicy",
        "/deletedkeys/gone",
        f"{_VAULTS}/main",
        f"{_VAULTS}/legacy",
    ),
    "main": (
        "/keys/orders",
        "/keys/detailed",
        "/secrets/password",
        "/secrets/password/versions",
        "/secrets/default",
        "/deletedsecrets/deleted-secret",
        "/certificates/detailed",
        "/certificates/imported",
        "/certificates/issued/policy",
        "/certificates/pending/pending",
        "/certificates/issuers/outside",
        "/certificates/contacts",
        "/deletedcertificates/deleted",
    ),
}
"""Paths whose responses are compared, by vault; "" is the Managed HSM."""


class Application:
    """Gets its tokens with the client credentials grant, as Azure's SDKs do."""

    def __init__(self, environment: dict[str, str]) -> None:
        self._url = environment["AZURE_MANAGEDHSM_URL"]
        self._context = ssl.create_default_context(cafile=environment["SSL_CERT_FILE"])
        url = f"{environment['AZURE_AUTHORITY_HOST']}/{environment['AZURE_TENANT_ID']}/oauth2/v2.0/token"
        form = {
            "grant_type": "client_credentials",
            "client_id": environment["AZURE_CLIENT_ID"],
            "client_secret": environment["AZURE_CLIENT_SECRET"],
        }
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        self._tokens: dict[str, str] = {}
        for service in ("vault", "managedhsm"):
            form["scope"] = f"https://{service}.azure.net/.default"
            status, granted = self._send("POST", url, urlencode(form), headers)
            assert status == 200, granted
            self._tokens[service] = granted["access_token"]
        claims = json.loads(base64.urlsafe_b64decode(self._tokens["vault"].split(".")[1] + "=="))
        self.principal: str = claims["oid"]

    def _send(self, method: str, url: str, body: str | None, headers: dict[str, str]) -> tuple[int, Any]:
        """Retry while the server is starting or returns 503."""
        parts = urlsplit(url)

        def attempt() -> tuple[int, Any] | None:
            connection = http.client.HTTPSConnection(parts.netloc, timeout=60, context=self._context)
            with contextlib.closing(connection), contextlib.suppress(ConnectionRefusedError):
                connection.request(method, url.partition(parts.netloc)[2], body, headers)
                response = connection.getresponse()
                return None if response.status == 503 else (response.status, json.load(response))
            return None

        return until(attempt, 60, f"a response to {method} {url}")

    def request(self, method: str, path: str, body: Any = None, *, vault: str = "") -> tuple[int, Any]:
        """Return the status and the JSON of the response. Skip an empty first page."""
        token = self._tokens["vault" if vault else "managedhsm"]
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        if vault:
            headers["Host"] = f"{vault}.vault.localhost:{urlsplit(self._url).port}"
        version = "2023-07-01" if path.startswith(_VAULTS) else "7.5"
        url = f"{self._url}{path}?api-version={version}"
        status, value = self._send(method, url, body and json.dumps(body), headers)
        if value.get("value") == [] and value.get("nextLink"):
            return self._send(method, f"{self._url}{path}?{urlsplit(value['nextLink']).query}", None, headers)
        return status, value

    def documents(self) -> dict[str, Any]:
        """Read all DOCUMENTS."""
        found = {}
        for vault, paths in DOCUMENTS.items():
            for path in paths:
                status, found[vault + path] = self.request("GET", path, vault=vault)
                assert status == 200, (path, found[vault + path])
                if vault and path.endswith("/versions"):  # a vault's versions have no order
                    found[vault + path]["value"].sort(key=lambda version: version["id"])
        return found
