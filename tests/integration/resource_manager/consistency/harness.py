"""Resource Manager in the test process, on a testing pool, with a hook before and after each store access."""

from __future__ import annotations

import json
import threading
import uuid
from contextlib import contextmanager

from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.resets import Resets
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.tenant.principals import Caller
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY
from tests.support.azure_rbac import ASSIGNMENTS, CONTRIBUTOR, DEFINITIONS, SUBSCRIPTION, TENANT
from tests.support.rest_client import token_of
from tests.unit.cloud import deployments
from tests.unit.cloud.resource_manager import Cloud

OWNER, PIPELINE = "administrator", "pipeline"
IDENTITY_TYPE = "Microsoft.ManagedIdentity/userAssignedIdentities"
VAULT_TYPE = "Microsoft.KeyVault/vaults"
PLACE = {"location": "westeurope"}
VAULT = PLACE | {
    "properties": {
        "tenantId": TENANT,
        "sku": {"family": "A", "name": "standard"},
        "enableRbacAuthorization": True,
    }
}
HSM = PLACE | {"identity": {"type": "SystemAssigned"}, "properties": {"initialAdminObjectIds": [TENANT]}}


def fail():
    raise ApiError(503, "ServiceUnavailable", "injected")


class _HookedPool(FirstPool):
    def __init__(self, connection, step):
        super().__init__(connection.rest.url, connection.client_ca_file)
        self._step = step

    def forward(self, request):
        self._step(f"before {request.method} {request.target}")
        response = super().forward(request)
        self._step(f"after {request.method} {request.target}")
        return response


class HookedCloud(Cloud):
    """``OWNER`` may do everything. ``PIPELINE`` has only the roles that a test grants."""

    def __init__(self, directory, pool, administrator):
        self._hook, self._thread = None, threading.local()
        hooked = _HookedPool(pool.connection, self._step)
        super().__init__(directory, hooked, guard=self._serve)
        self._tokens = {name: token_of(pool, name) for name in (OWNER, PIPELINE)}
        self.reset_reader = FirstPool(pool.connection.rest.url, pool.connection.client_ca_file)
        self.resets = Resets(self.documents, self.reset_reader, lambda: self._tokens[OWNER]["access_token"])
        self.reset = administrator.reset
        self.documents.transaction = self._hooked_transaction("documents", self.documents.transaction)
        self.store.transaction = self._hooked_transaction("file", self.store.transaction)

    @contextmanager
    def interrupted(self, action, *, at="", skip=0):
        """Run ``action`` once, at a step whose name starts with ``at``, after ``skip`` such steps."""
        remaining = iter(range(skip))

        def hook(step):
            if step.startswith(at) and next(remaining, None) is None:
                self._hook = None
                action()

        self._hook = hook
        try:
            yield
        finally:
            self._hook = None

    def _serve(self, request, handle):
        return self.resets.serve(request, handle)

    def _step(self, name):
        # No other request can run inside a transaction.
        if (hook := self._hook) and not getattr(self._thread, "depth", 0):
            hook(name)

    def _hooked_transaction(self, name, transaction):
        @contextmanager
        def hooked():
            self._step(f"before {name}")
            self._thread.depth = getattr(self._thread, "depth", 0) + 1
            try:
                with transaction() as value:
                    yield value
            finally:
                self._thread.depth -= 1

        return hooked

    def call(self, method, path, body=None, caller=OWNER):
        token = self._tokens[caller]
        headers = {"authorization": f"Bearer {token['access_token']}", "content-type": "application/json"}
        data = b"" if body is None else json.dumps(body).encode()
        request = Request(method, f"{path}?api-version=2023-07-01", headers, data)
        principal = Caller(token["oid"], is_owner=caller == OWNER)
        try:
            return self.resets.serve(request, lambda: self.manager.handle(request, principal))
        except ApiError as error:
            return error.response

    def grant(self, scope, role=CONTRIBUTOR):
        """Assign a role to ``PIPELINE``. A retry uses the same name."""
        principal = self._tokens[PIPELINE]["oid"]
        properties = {"principalId": principal, "roleDefinitionId": f"{DEFINITIONS}/{role}"}
        return self.call("PUT", _assignment(scope), {"properties": properties})

    def revoke(self, scope):
        return self.call("DELETE", _assignment(scope))

    def deploy(self, group, kind, prefix, caller=PIPELINE):
        """Deploy three resources, one after another, and wait for the end."""
        loop = {"name": "all", "count": 3, "mode": "serial"}
        fields = VAULT if kind == VAULT_TYPE else PLACE
        resources = deployments.resource(kind, f"[concat('{prefix}', copyIndex())]", copy=loop, **fields)
        body = deployments.request(deployments.template(resources))
        response = self.call("PUT", f"{group}/{deployments.DEPLOYMENTS}/{prefix}", body, caller)
        deployments.join_deployments()
        return response

    def role_scopes(self):
        """Return the scopes at which ``PIPELINE`` has a role, other than vaults."""
        assignments = self.call("GET", SUBSCRIPTION + ASSIGNMENTS).result()["value"]
        scopes = {assignment["properties"]["scope"] for assignment in assignments}
        return {scope for scope in scopes if scope != "/" and VAULT_TYPE not in scope}

    def resource_ids(self):
        """Return the resources in all three stores, with their children, except the first pool."""
        listed = self.call("GET", f"{SUBSCRIPTION}/resources").result()["value"]
        stored = [document.get("deployment", document) for document in self.documents.below(SUBSCRIPTION_KEY)]
        return {resource["id"] for resource in listed + stored if resource["name"] != "first"}

    def group_ids(self):
        """Return the groups that were created, rather than implied by a resource."""
        return {f"{SUBSCRIPTION}/resourceGroups/{group.name}" for group in self.store.read().groups.values()}


def _assignment(scope):
    return f"{scope}{ASSIGNMENTS}/{uuid.uuid5(uuid.NAMESPACE_URL, scope)}"
