"""One keep-alive HTTPS connection to a pool, for tests that send many REST requests."""

from __future__ import annotations

import http.client
import json
import ssl
from typing import Any

from tests.support.rest_client import Reply, RestClient, read_reply
from tests.support.running_pool import PoolAccess, until

API_VERSION = "2026-04-01"


class RestSession:
    """A caller of the Managed HSM, its vaults and Resource Manager at partition 0."""

    def __init__(self, pool: PoolAccess, name: str = "development") -> None:
        client = RestClient(pool, name=name)
        self.principal, self._port, self._authorization = client.principal, client.port, client.authorization
        context = ssl.create_default_context(cafile=pool.connection.client_ca_file)
        self._connection = http.client.HTTPSConnection("localhost", client.port, timeout=60, context=context)

    def close(self) -> None:
        self._connection.close()

    def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        vault: str = "",
        host: str = "",
        version: str = API_VERSION,
    ) -> Reply:
        """Send JSON or bytes, skip an empty page, and retry after a 429 or 503 as Azure's clients do."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        name = f"{vault}.vault.localhost" if vault else "localhost"
        headers = {**self._authorization, "Host": host or f"{name}:{self._port}"}
        headers["Content-Type"] = "application/json"
        target = f"{path}{'&' if '?' in path else '?'}api-version={version}"

        def attempt() -> Reply | None:
            self._connection.request(method, target, data, headers)
            reply = read_reply(self._connection.getresponse())
            if link := reply.after_empty_page:
                self._connection.request("GET", link, None, headers)
                reply = read_reply(self._connection.getresponse())
            return None if reply.status in {429, 503} else reply

        return until(attempt, 60, f"a response to {method} {path}")

    def ok(self, method: str, path: str, body: Any = None, *, vault: str = "") -> Any:
        """Send a request that must succeed, and return its JSON."""
        reply = self.send(method, path, body, vault=vault)
        assert reply.status < 300, (method, path, reply.value)
        return reply.value


def audited_status(pool: PoolAccess, reply: Reply) -> int:
    request_id = reply.headers["x-ms-request-id"]
    files = (pool.directory / "nodes/0").rglob("*.jsonl")
    (line,) = (line for file in files for line in file.read_text().splitlines() if request_id in line)
    return json.loads(line)["httpStatusCode"]
