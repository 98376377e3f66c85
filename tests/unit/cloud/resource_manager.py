"""Resource Manager without a server. The test plays the supervisor, and the first pool has one vault."""

from __future__ import annotations

import json
import uuid
from dataclasses import replace

from hsm_pool.cloud.diagnostics.delivery import LogDelivery
from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.resource_manager import state
from hsm_pool.cloud.resource_manager.compat import Compatibility
from hsm_pool.cloud.resource_manager.encrypted import EncryptedResources
from hsm_pool.cloud.resource_manager.event_grid.delivery import Deliveries
from hsm_pool.cloud.resource_manager.event_grid.webhooks import Webhooks
from hsm_pool.cloud.resource_manager.first_pool import FirstPool as PoolClient
from hsm_pool.cloud.resource_manager.key_client import KeyClient
from hsm_pool.cloud.resource_manager.providers.identity_blocks import IdentityBlocks
from hsm_pool.cloud.resource_manager.providers.managed_hsms import ManagedHsms
from hsm_pool.cloud.resource_manager.providers.recorded import WrittenTypes
from hsm_pool.cloud.resource_manager.root_keys import RootKeys
from hsm_pool.cloud.resource_manager.service import resource_manager
from hsm_pool.cloud.routing.routes import FirstPool, HsmRoute, Routes
from hsm_pool.cloud.tenant.principals import OWNERS, Caller
from hsm_pool.common.azure.compat_rules import RULES
from hsm_pool.common.azure.resource_ids import ResourceId

TENANT, ADMIN = str(uuid.uuid4()), str(uuid.uuid4())
S = "/subscriptions/s"
GROUP = f"{S}/resourceGroups/Bank"
HSMS = f"{GROUP}/providers/Microsoft.KeyVault/managedHSMs"
PROVIDER = f"{S}/providers/Microsoft.KeyVault"
VAULT_ID = f"{S}/resourceGroups/shop/providers/Microsoft.KeyVault/vaults/kv1"
APPLICATION = Caller(str(uuid.uuid4()))
"""A principal that has only the roles that a test grants."""


class OneVault(PoolClient):
    """A pool whose vault, kv1 in the group shop, answers in any group."""

    def __init__(self):
        self.changes, self.roles, self.cleared_scopes = [], [], []

    def grant(self, scope, *actions, excluded=()):
        patterns = {"actions": actions, "notActions": excluded, "dataActions": [], "notDataActions": []}
        self.roles.append({"scope": ResourceId.parse(scope).key, **patterns})

    def forward(self, request):
        vault = {
            "id": VAULT_ID,
            "name": "kv1",
            "type": "Microsoft.KeyVault/vaults",
            "location": "x",
            "tags": {},
        }
        match request.method, request.parts:
            case "GET", ["_mhsm", "permissions"]:
                return Response(200, {"value": self.roles})
            case "DELETE", ["_mhsm", "roleAssignments"]:
                self.cleared_scopes.append(request.query["scope"])
                return Response(200)
            case "GET", [*_, "vaults"]:
                return Response(
                    200, {"value": [vault] * (request.parts[3] in {"shop", "Microsoft.KeyVault"})}
                )
            case "GET", [*_, name]:
                return (
                    Response(200, vault)
                    if name == "kv1"
                    else Response(404, {"error": {"code": "ResourceNotFound"}})
                )
        self.changes.append((request.method, "/" + "/".join(request.parts)))
        return Response(200, vault)


class Findings(list):
    """The pool's log of findings, as pairs of a rule name and a message."""

    def __init__(self):
        self.notices = []

    def forward(self, request):
        rule, message = request.json()["rule"], request.json()["message"]
        (self.notices if RULES[rule].notice else self).append((rule, message))
        return Response(200, {})

    def rules(self):
        return [rule for rule, _ in self]


class SteppedDelivery(LogDelivery):
    """Has no thread: the test calls ``step``."""

    def resume(self):
        pass


class Cloud:
    def __init__(
        self, directory, pool=None, written=None, principals=None, feed=None, append=None, **options
    ):
        self.now = 1_800_000_000
        self.store, self.pool = state.Store(directory / state.FILE), pool or OneVault()
        self.documents = DocumentStore(directory / "documents.db", bytes(32))
        self.routes = Routes(1, FirstPool("first", 2), 2, hsms={"first": HsmRoute("active", 2)})
        first = state.ManagedHsm("first", "", "mhsm", "local", 0, (), 90, purge_protection=False)
        self.write_firewall = state.firewall_of
        """Gives the first pool its network rules, and returns them."""
        hsms = ManagedHsms(
            self.store, lambda: self.routes, TENANT, first, lambda: self.now, lambda _: self.reconcile()
        )
        signer = principals(self.documents) if principals else None
        self.keys = KeyClient(signer, self.pool, self.store, lambda: self.routes, "", testing=bool(signer))
        self.findings = Findings()
        self.compat = Compatibility((), self.findings, str)
        self.encrypted = EncryptedResources(
            self.documents,
            RootKeys(self.documents, self.keys, self.compat),
            IdentityBlocks(TENANT, self.documents),
            written or WrittenTypes(),
        )
        self.deliveries = Deliveries(
            self.documents,
            directory / "deliveries.db",
            bytes(32),
            pool=self.pool,
            token=str,
            catch_up=lambda: True,
            webhooks=Webhooks(lambda: self.routes),
        )
        file = directory / "diagnostics.db"
        self.logs = SteppedDelivery(
            self.documents, file, bytes(32), feed=feed, append=append, catch_up=lambda: True
        )
        self.manager = resource_manager(
            TENANT,
            self.store,
            self.documents,
            hsms,
            self.pool,
            written=written,
            encrypted=self.encrypted,
            deliveries=self.deliveries,
            logs=self.logs,
            principals=signer,
            **options,
            compat=self.compat,
        )

    def enforce(self, *rule_names):
        self.compat.strict_rules = rule_names

    def call(self, method, path, body=None, caller="development"):
        target = path + ("&" if "?" in path else "?") + "api-version=2023-07-01"
        if isinstance(caller, str):
            caller = Caller(ADMIN, caller in OWNERS, caller)
        try:
            return self.manager.handle(Request(method, target, {}, json.dumps(body).encode()), caller)
        except ApiError as error:
            return error.response

    def code(self, *arguments, **options):
        response = self.call(*arguments, **options)
        return (response.value or {}).get("error", {}).get("code", response.status)

    def create(self, name, **properties):
        body = {"location": "West Europe", "properties": {"initialAdminObjectIds": [ADMIN], **properties}}
        return self.call("PUT", f"{HSMS}/{name}", body)

    def names(self, path):
        return [one["name"] for one in self.call("GET", path).value["value"]]

    def reconcile(self):
        stored = self.store.read()
        observed = {
            name: HsmRoute(
                hsm.wanted(self.now).replace("running", "inactive"),
                3,
                hsm.instance_id,
                firewall=state.firewall_of(hsm.written),
                purge_protection=hsm.purge_protection,
            )
            for name, hsm in stored.hsms.items()
        }
        observed["first"] = HsmRoute(
            "active",
            2,
            firewall=self.write_firewall(stored.first_pool_network),
            purge_protection=stored.first_pool_purge_protection,
        )
        self.routes = replace(self.routes, hsms={**self.routes.hsms, **observed})
