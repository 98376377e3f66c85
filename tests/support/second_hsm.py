"""A Managed HSM that a test creates through Resource Manager."""

from tests.support.gateway_client import GatewayClient
from tests.support.rest_client import DOWNLOAD, SUCCESS, download_body
from tests.support.running_pool import until

SECOND = "https://secondhsm.managedhsm.azure.net"
DELETED = "/providers/Microsoft.KeyVault/locations/westeurope/deletedManagedHSMs/SecondHSM"


class SecondHsm:
    """A Managed HSM whose only administrator is the principal alice."""

    def __init__(self, pool):
        self.pool, self.directory = pool, pool.directory / "hsms" / "secondhsm"
        self.owner, self.alice = GatewayClient(pool.directory), GatewayClient(pool.directory, "--as", "alice")
        group = f"{self.owner.subscription}/resourceGroups/bank"
        self.url = f"{group}/providers/Microsoft.KeyVault/managedHSMs/SecondHSM"
        assert self.owner.call("PUT", group, {"location": "westeurope"}).status in {200, 201}

    def put(self, **properties):
        self.complete("PUT", self.url, {"location": "westeurope", "properties": properties})
        assert self.properties()["provisioningState"] == "Succeeded"

    def properties(self):
        return self.owner.call("GET", self.url).value["properties"]

    def activate(self, officers):
        reply = self.alice.call("POST", SECOND + DOWNLOAD, download_body(officers, 2))
        status_url = reply.headers["azure-asyncoperation"]
        assert status_url.startswith("https://SecondHSM.managedhsm.azure.net/")  # az needs this spelling
        until(lambda: self.alice.call("GET", status_url).value.get("status") == SUCCESS, 60, "activation")
        until(
            lambda: self.properties()["securityDomainProperties"]["activationStatus"] == "Active",
            60,
            "Active",
        )

    def complete(self, method, url, body=None):
        accepted = self.owner.call(method, url, body)
        assert accepted.status == 202
        until(lambda: self.owner.call("GET", accepted.headers["location"]).status == 200, 60, method)

    def delete_and_purge(self):
        self.complete("DELETE", self.url)
        self.complete("POST", f"{self.owner.subscription}{DELETED}/purge")
