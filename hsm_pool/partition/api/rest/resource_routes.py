"""The subset of Azure Resource Manager that vault clients use, such as az keyvault create and Terraform.

Source: Azure Key Vault management API, and role assignments at a vault (Microsoft.Authorization). Any
subscription is accepted, and a vault can be created in a resource group of any name.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.common.azure import azure_subscription, compat_rules, firewall
from hsm_pool.common.azure.azure_policy.model import ResourceFacts, Target
from hsm_pool.common.azure.azure_policy.resource_rules import CONNECTIONS
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField, VaultExists, VaultNotFound
from hsm_pool.partition.api.rest import resource_documents as documents
from hsm_pool.partition.api.rest import resource_lists, restrictions, vault_restrictions
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.resource_child_routes import ResourceChildRoutes
from hsm_pool.partition.api.rest.resource_documents import GROUP, SUBSCRIPTION, VAULT
from hsm_pool.partition.api.rest.resource_roles import ResourceRoleRoutes
from hsm_pool.partition.core.access import resource_scopes
from hsm_pool.partition.core.commands import Networks, Reply, VaultReply
from hsm_pool.partition.core.model import VaultRecord
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.services.vaults.vaults import Deletion, NewVault, Recovery, VaultChange, checked_name

_VAULTS: Final = "/mhsm.vaults.v1.VaultService/"
_TENANT: Final = "/mhsm.resources.v1.ResourceManager/ListSubscriptions"
_PROVIDER: Final = f"{SUBSCRIPTION}/providers/Microsoft.KeyVault"
_DELETED: Final = f"{_PROVIDER}/locations/<location>/deletedVaults/<name>"


class ResourceRoutes:
    def __init__(self, services: Services) -> None:
        self._vaults = services.vaults
        self._compatibility = services.compatibility
        self._children = ResourceChildRoutes(services)
        self._roles = ResourceRoleRoutes(services.roles)

    def routes(self) -> Sequence[Route]:
        table: list[tuple[str, str, str, Callable[[RestCall], Response]]] = [
            ("GET", "/subscriptions", _TENANT, self._subscriptions),
            ("GET", SUBSCRIPTION, _TENANT, self._subscription),
            ("GET", "/tenants", _TENANT, self._tenants),
            ("GET", GROUP, _VAULTS + "ListVaults", self._group),
            ("PUT", GROUP, _VAULTS + "ListVaults", self._group),
            ("GET", f"{SUBSCRIPTION}/resources", _VAULTS + "ListVaults", self._resources),
            ("GET", f"{_PROVIDER}/managedHSMs", _VAULTS + "ListVaults", self._none),
            ("GET", f"{_PROVIDER}/deletedManagedHSMs", _VAULTS + "ListVaults", self._none),
            ("GET", f"{_PROVIDER}/vaults", _VAULTS + "ListVaults", self._list),
            ("GET", f"{GROUP}/providers/{documents.TYPE}", _VAULTS + "ListVaults", self._list),
            ("POST", f"{_PROVIDER}/checkNameAvailability", _VAULTS + "ListVaults", self._check_name),
            ("GET", f"{_PROVIDER}/deletedVaults", _VAULTS + "ListVaults", self._list_deleted),
            ("GET", VAULT, _VAULTS + "GetVault", self._get),
            ("PUT", VAULT, _VAULTS + "CreateVault", self._put),
            ("PATCH", VAULT, _VAULTS + "UpdateVault", self._patch),
            ("DELETE", VAULT, _VAULTS + "DeleteVault", self._delete),
            ("PUT", f"{VAULT}/accessPolicies/<operation>", _VAULTS + "UpdateVault", self._set_policies),
            ("GET", _DELETED, _VAULTS + "GetVault", self._get_deleted),
            ("POST", f"{_DELETED}/purge", _VAULTS + "PurgeDeletedVault", self._purge),
        ]
        return [*(Route(*row) for row in table), *self._children.routes(), *self._roles.routes()]

    # -- subscriptions -------------------------------------------------------------------

    def _subscriptions(self, request: RestCall) -> Response:
        return request.page("", [azure_subscription.subscription(self._vaults.tenant_id)], "")

    def _subscription(self, request: RestCall) -> Response:
        """Return a subscription. Any ID is accepted, and is reported as belonging to the pool's tenant."""
        name = request.names["subscription"]
        known = azure_subscription.subscription(self._vaults.tenant_id)
        return Response({**known, "id": f"/subscriptions/{name}", "subscriptionId": name})

    def _tenants(self, request: RestCall) -> Response:
        return request.page("", [azure_subscription.tenant(self._vaults.tenant_id)], "")

    def _group(self, request: RestCall) -> Response:
        """Return a resource group. Any name is accepted and reported as an existing group."""
        names = request.names
        return Response(
            {
                "id": f"/subscriptions/{names['subscription']}/resourceGroups/{names['group']}",
                "name": names["group"],
                "type": "Microsoft.Resources/resourceGroups",
                "location": documents.LOCATION,
                "properties": {"provisioningState": "Succeeded"},
            }
        )

    def _none(self, request: RestCall) -> Response:
        """Handle a request to list Managed HSMs. The list is always empty, as this API serves only vaults."""
        return request.page("", [], "")

    # -- vaults --------------------------------------------------------------------------

    def _all(self, request: RestCall, *, deleted: bool = False) -> list[VaultRecord]:
        records: list[VaultRecord] = []
        after = ""
        while True:
            page = self._vaults.list_vaults(request.call, limits.PAGE_SIZE_MAX, after, deleted=deleted)
            records += [entry.vault for entry in page.items]
            if not (after := page.last):
                return records

    def _resources(self, request: RestCall) -> Response:
        items = (documents.item(request, entry) for entry in self._all(request))
        return resource_lists.page_of(request, resource_lists.filtered(request, items))

    def _list(self, request: RestCall) -> Response:
        group = request.names.get("group", "").lower()
        records = [
            entry
            for entry in self._all(request)
            if not group or documents.placement(entry, request.names["subscription"])[1].lower() == group
        ]
        items = (self._document(request, entry) for entry in records)
        return resource_lists.page_of(request, resource_lists.filtered(request, items))

    def _list_deleted(self, request: RestCall) -> Response:
        resource_lists.reject_filter(request)
        deleted = self._all(request, deleted=True)
        return resource_lists.page_of(request, (documents.deleted(request, entry) for entry in deleted))

    def _check_name(self, request: RestCall) -> Response:
        given = request.fields().string("name")
        try:
            name = checked_name(given)
        except InvalidField as error:
            return Response(
                {"nameAvailable": False, "reason": "AccountNameInvalid", "message": error.message}
            )
        taken = [entry.name for deleted in (False, True) for entry in self._all(request, deleted=deleted)]
        if name not in taken:
            return Response({"nameAvailable": True})
        message = f"The vault name '{name}' is already in use."
        return Response({"nameAvailable": False, "reason": "AlreadyExists", "message": message})

    def _load_vault(self, request: RestCall, *, deleted: bool = False) -> VaultRecord:
        return _require(request, self._vaults.get(request.call, request.names["name"]).vault, deleted=deleted)

    def _get(self, request: RestCall) -> Response:
        document = self._document(request, self._load_vault(request))
        id_only = azure_subscription.ID_ONLY_PARAMETER in request.http.query
        return Response({"id": document["id"]} if id_only else document)

    def _get_deleted(self, request: RestCall) -> Response:
        return Response(documents.deleted(request, self._load_vault(request, deleted=True)))

    def _put(self, request: RestCall) -> Response:
        """Create or recover a vault, or replace the settings of an existing one."""
        body, name = request.fields(restrictions.VAULT), request.names["name"]
        mutation, properties = self._mutation(request), body.nested("properties")
        vault_restrictions.check_request(properties, properties)

        def decide(stored: VaultRecord | None) -> NewVault | VaultChange | Recovery:
            if properties.string("createMode").lower() == "recover":
                vault = _require(request, stored, deleted=stored is None or stored.deleted)
                if vault.deleted and body.string("location"):
                    _require_location(vault, body.string("location"))
                vault_restrictions.check_recovery(properties, vault)
                if not vault.deleted:  # templates use this mode to keep an existing vault's access policies
                    return VaultChange()
                return Recovery(remove_roles=self._compatibility.enforces(compat_rules.RECOVERED_ROLES))
            self._check_policy(request, stored, properties)
            change = _replacement(request, body, stored, self._compatibility.now_ms())
            if stored and not stored.deleted:
                if not resource_scopes.is_in_group(stored, request.names["group"]):
                    raise VaultExists(
                        f"the vault name {stored.name} is already in use in another resource group",
                        cause="other_group",
                    )
                vault_restrictions.check_update(properties, stored)
                return change
            role_based = documents.role_based(request, properties)
            return NewVault(
                name=name,
                recoverable_days=vault_restrictions.retention_days(properties),
                purge_protection=change.purge_protection or False,
                role_based=role_based,
                # Make the caller an administrator. In Azure, a role would have to be assigned first.
                administrators=[request.call.caller.principals[0]] if role_based else [],
                policies=change.policies or (),
                addresses=firewall.allowed_networks(properties),
                resource=change.resource or "",
                verbatim_policies=True,
            )

        return Response(self._vaults.modify(request.call, name, decide, mutation))

    def _patch(self, request: RestCall) -> Response:
        body = request.fields(restrictions.VAULT)

        def change(vault: VaultRecord) -> VaultChange:
            merged = documents.patched(self._document(request, vault), body)
            vault_restrictions.check_request(body.nested("properties"), merged.nested("properties"))
            vault_restrictions.check_update(body.nested("properties"), vault)
            if body.nested("properties").value:
                self._check_policy(request, vault, merged.nested("properties"))
            return _replacement(request, merged, vault, self._compatibility.now_ms())

        return self._change(request, change)

    def _check_policy(self, request: RestCall, stored: VaultRecord | None, properties: JsonFields) -> None:
        """Apply Azure Policy to a write that is not a recovery. Resource Manager records its own findings."""
        addressed = ResourceId.from_segments(request.http.parts, "path").key
        key = resource_scopes.key_in(stored) if stored and not stored.deleted else addressed
        version = request.http.query.get("api-version", "")
        seen = {**properties.value, "createMode": None}
        if CONNECTIONS in properties:  # read-only, so the request's value is not stored
            before = self._document(request, stored)["properties"] if stored else {}
            seen[CONNECTIONS] = before.get(CONNECTIONS)
        facts = ResourceFacts(Target.VAULT, seen, version)
        self._vaults.policy.check(request.call, key, facts, report=not documents.is_for_azure_host(request))

    def _set_policies(self, request: RestCall) -> Response:
        properties = request.fields(restrictions.ACCESS_POLICIES).nested("properties")
        given = documents.policies(properties)
        operation = request.names["operation"].lower()
        if operation not in {"add", "replace", "remove"}:
            raise InvalidField(
                "the access policy operation must be add, replace or remove", field="operation"
            )

        def change(vault: VaultRecord) -> VaultChange:
            vault_restrictions.check_tenants(properties, documents.tenant_id(vault))
            policies = documents.changed_policies(vault.policies, operation, given)
            return VaultChange(policies=policies, replace_policies=True)

        return self._change(request, change)

    def _change(self, request: RestCall, change: Callable[[VaultRecord], VaultChange]) -> Response:
        """Update an existing vault. ``change`` receives the stored vault and returns the change to apply."""
        name, mutation = request.names["name"], self._mutation(request)
        return Response(
            self._vaults.modify(
                request.call, name, lambda stored: change(_require(request, stored)), mutation
            )
        )

    def _delete(self, request: RestCall) -> Response:
        def decide(stored: VaultRecord | None) -> Deletion:
            _require(request, stored)
            return Deletion()

        try:
            self._vaults.modify(request.call, request.names["name"], decide, request.mutation(lambda _: {}))
        except VaultNotFound:
            return Response(None, 204)
        return Response(None)

    def _purge(self, request: RestCall) -> Response:
        mutation, check = request.mutation(lambda _: {}), partial(_require, request, deleted=True)
        self._vaults.purge(request.call, request.names["name"], mutation, check)
        return Response(None)

    def _document(self, request: RestCall, vault: VaultRecord) -> dict[str, Any]:
        return documents.document(request, vault, self._vaults.tenant_id)

    def _mutation(self, request: RestCall) -> Request[Mapping[str, Any]]:
        def render(reply: Reply) -> Mapping[str, Any]:
            assert isinstance(reply, VaultReply)
            return self._document(request, reply.vault) if reply.vault else {}

        return request.mutation(render)


def _require(request: RestCall, stored: VaultRecord | None, *, deleted: bool = False) -> VaultRecord:
    if stored is None:
        raise VaultNotFound(f"there is no vault {request.names['name'].lower()}")
    if stored.deleted != deleted:
        kind = "soft-deleted vault" if deleted else "vault"
        raise VaultNotFound(f"{kind} {stored.name} was not found")
    if "group" in request.names and not resource_scopes.is_in_group(stored, request.names["group"]):
        raise VaultNotFound(f"vault {stored.name} was not found in this resource group")
    if "location" in request.names:
        _require_location(stored, request.names["location"])
    return stored


def _require_location(deleted: VaultRecord, location: str) -> None:
    if not documents.is_in_location(deleted, location):
        raise VaultNotFound(f"soft-deleted vault {deleted.name} was not found in this location")


def _replacement(request: RestCall, body: JsonFields, stored: VaultRecord | None, now_ms: int) -> VaultChange:
    properties = body.nested("properties")
    return VaultChange(
        # The default applies only to new vaults. An existing vault keeps its setting.
        role_based=properties.flag("enableRbacAuthorization"),
        policies=documents.policies(properties) if "accessPolicies" in properties else None,
        replace_policies=True,
        purge_protection=properties.flag("enablePurgeProtection") or False,
        addresses=Networks(firewall.allowed_networks(properties)),
        resource=documents.resource(request, body, stored, now_ms),
    )
