"""A REST client for a vault of a real pool, which works without resolving vault host names."""

from __future__ import annotations

import http
import uuid
from typing import Any

from tests.support.rest_client import Reply, RestClient
from tests.support.retries import report_retry
from tests.support.running_pool import until


class VaultClient:
    """Calls one vault on this machine, selecting it by the Host header."""

    def __init__(self, client: RestClient, vault: str) -> None:
        self.client, self.vault = client, vault

    def __call__(self, method: str, path: str, body: Any = None) -> Reply:
        """Send a request; retry it after a 429 or 503, and report that."""
        host = f"{self.vault}.vault.localhost:{self.client.port}"

        def attempt() -> Reply | None:
            reply = self.client.call(method, path, body, version="2026-04-01", Host=host)
            if reply.status != http.HTTPStatus.TOO_MANY_REQUESTS:
                return reply
            report_retry(f"REST {method} after 429")
            return None

        return until(attempt, 60, "a response")

    def at(self, partition: int) -> VaultClient:
        """Return the same caller at another partition."""
        return VaultClient(self.client.at(partition), self.vault)


def whole_vault(**properties: Any) -> dict[str, Any]:
    """Return the body of a vault's PUT, with the fields that Resource Manager requires."""
    sku = {"family": "A", "name": "premium"}
    required = {"tenantId": str(uuid.UUID(int=1)), "sku": sku, "accessPolicies": []}
    return {"location": "westeurope", "properties": required | properties}


def body_of(reply: Reply) -> Any:
    """Assert that a request succeeded, and return the response's JSON."""
    assert reply.status in {200, 201, 202}, reply.value
    return reply.value
