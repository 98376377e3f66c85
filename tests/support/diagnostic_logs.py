"""Reads the diagnostic logs that a pool delivers to a simulated storage account."""

from __future__ import annotations

import http.client
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta

from tests.support.gateway_client import MANAGEMENT
from tests.support.running_pool import until
from tests.support.vault_client import body_of

PLACED = {"location": "westeurope"}


class Logs:
    """A diagnostic setting and its storage account."""

    def __init__(self, owner, url):
        self.owner, self.id = owner, body_of(owner.call("GET", url))["id"]
        self.setting = f"{MANAGEMENT}{self.id}/providers/Microsoft.Insights/diagnosticSettings/audit"
        group = f"{owner.subscription}/resourceGroups/logs"
        body_of(owner.call("PUT", group, PLACED))
        self.account = f"{group}/providers/Microsoft.Storage/storageAccounts/logs"
        account_id = body_of(owner.call("PUT", self.account, PLACED | {"sku": {"name": "Standard_LRS"}}))[
            "id"
        ]
        properties = {"storageAccountId": account_id, "logs": [{"categoryGroup": "audit", "enabled": True}]}
        body_of(owner.call("PUT", self.setting, {"properties": properties}))

    def _hour(self, time):
        proxy = self.owner.tunnel("logs.blob.core.windows.net", seconds=90)
        hour = f"{time:y=%Y/m=%m/d=%d/h=%H}"
        path = f"/insights-logs-auditevent/resourceId={self.id.upper()}/{hour}/m=00/PT1H.json"
        with closing(proxy), suppress(OSError, http.client.HTTPException):
            proxy.request(
                "GET",
                path,
                headers={"Authorization": f"Bearer {self.owner.token('https://storage.azure.com')}"},
            )
            with proxy.getresponse() as response:
                if response.getheader("x-ms-blob-type") == "AppendBlob":
                    return response.read().decode()
        return ""

    def lines_with(self, *names):
        def complete():
            now = datetime.now(UTC)
            text = self._hour(now - timedelta(hours=1)) + self._hour(now)
            return all(f"/{name}" in text for name in names) and text.splitlines()

        return until(complete, 120, f"the records of {names}")
