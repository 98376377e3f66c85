"""The resource type ``Microsoft.KeyVault/managedHSMs``.

A request only updates the stored resource. The supervisor process then starts, stops or removes the
corresponding pool, and writes the result to the gateway's routing table. This module reads that table to
report ``provisioningState`` and the status of long-running operations.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.fields import location_name
from hsm_pool.cloud.resource_manager.provider import (
    POLL_SOON,
    Access,
    ArmCall,
    ResourceType,
    accepted,
    not_found,
)
from hsm_pool.cloud.resource_manager.providers import hsm_documents as documents
from hsm_pool.cloud.resource_manager.providers import hsm_firewalls, hsm_regions
from hsm_pool.cloud.resource_manager.state import NETWORK_FIELDS, ManagedHsm, Resources, Store, firewall_of
from hsm_pool.cloud.resource_manager.supervisor_wait import await_supervisor
from hsm_pool.cloud.routing import balancer
from hsm_pool.cloud.routing.routes import HsmRoute, Routes
from hsm_pool.common import timestamps
from hsm_pool.common.azure import compat_rules, private_link, system_data
from hsm_pool.common.azure.firewall import Firewall, allowed_networks
from hsm_pool.common.azure.private_link import Connection
from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.data_directory.cloud_settings import HSM_NAME_RULE, is_hsm_name

_LOCATIONS: Final = "Microsoft.KeyVault/locations"
_DELETED: Final = f"{_LOCATIONS}/deletedManagedHSMs"
_OPERATIONS: Final = "managedHsmOperationResults"
_NAME_CHECK: Final = Schema("name", "type")
_CREATE, _UPDATE, _REGIONS = "create", "update", "regions"
"""The suffixes of operation ids. A deletion or purge has none."""
_IN_PROGRESS: Final = frozenset({"Provisioning", "Updating"})


class ManagedHsms:
    """Handles requests for Managed HSM resources. Thread-safe.

    The supervisor reports each pool's status in the routing table. ``first_pool`` is the resource of the pool
    that ``mhsm up`` started. ``now`` returns Unix seconds.
    """

    def __init__(
        self,
        store: Store,
        read_routes: Callable[[], Routes],
        tenant_id: str,
        first_pool: ManagedHsm,
        now: Callable[[], float] = time.time,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._store = store
        self._read_routes = read_routes
        self._tenant_id = tenant_id
        self._first_pool = first_pool
        self.first_group = first_pool.group
        self._now = now
        self._sleep = sleep
        self._updating = threading.Lock()
        """Held until the pool has a change, so that earlier network rules cannot arrive after later ones."""

    def types(self) -> Sequence[ResourceType]:
        named, everyone = Access.NAMED_READERS, Access.EVERYONE
        writes = (self._put, self._patch, self._delete)
        return [
            ResourceType(
                documents.TYPE,
                self._find_document,
                self._list,
                *writes,
                get=self._get,
                release=self._check_deletion,
                patched=self._patched,
                access=named,
                listed=True,
            ),
            ResourceType(f"{documents.TYPE}/regions", list=self._list_regions, access=named),
            ResourceType(
                "Microsoft.KeyVault/checkMhsmNameAvailability", post=self._check_name, access=everyone
            ),
            ResourceType("Microsoft.KeyVault/deletedManagedHSMs", list=self._list_deleted, access=named),
            ResourceType(_DELETED, get=self._get_deleted, access=named),
            ResourceType(f"{_DELETED}/purge", post=self._purge),
            ResourceType(f"{_LOCATIONS}/{_OPERATIONS}", get=self._get_operation, access=everyone),
        ]

    def delete_group(self, resources: Resources, group: str) -> None:
        """Soft-delete the Managed HSMs of a resource group, within the caller's transaction.

        Raises:
            ApiError: The group contains an extended Managed HSM, or the pool that ``mhsm up`` started.
        """
        for hsm in self._running(resources):
            if hsm.group.lower() == group.lower():
                self._soft_delete(resources, hsm)

    def port(self, target: ResourceId) -> int:
        """Return the local REST port of a Managed HSM's pool.

        Raises:
            ApiError: The Managed HSM does not exist, or its pool is not running yet.
        """
        route = _route(self._require(self._store.read(), target), self._read_routes())
        if not route.port:
            raise ApiError(409, "Conflict", f"The Managed HSM '{target.name}' is not provisioned yet.")
        return balancer.ready_port(route) or route.port

    def connections(self) -> Iterator[tuple[ResourceId, list[Connection]]]:
        """Yield the id and the private endpoint connections of each Managed HSM that is not deleted."""
        for hsm in self._running(self._store.read()):
            group = ResourceId.parse(f"/subscriptions/{self._tenant_id}/resourceGroups/{hsm.group}")
            yield group.child(documents.TYPE, hsm.name), private_link.connections(hsm.written)

    def change_connections(
        self, target: ResourceId, change: Callable[[list[Connection]], list[Connection]]
    ) -> list[Connection]:
        """Change a Managed HSM's private endpoint connections, and return them once they are enforced."""
        with self._update(target.name) as resources:
            hsm = self._require(resources, target)
            after = change(private_link.connections(hsm.written))
            self._save(resources, replace(hsm, written=private_link.stored_with(hsm.written, after)))
        return after

    # -- reads ---------------------------------------------------------------------------

    def _list(self, call: ArmCall) -> list[Document]:
        group, routes = call.id.group.lower(), self._read_routes()
        hsms = [item for item in self._running(self._store.read()) if group in ("", item.group.lower())]
        return [self._document(call, item, routes) for item in hsms]

    def _find_document(self, call: ArmCall) -> Document | None:
        hsm = self._find(self._store.read(), call.id)
        return self._document(call, hsm, self._read_routes()) if hsm else None

    def _get(self, call: ArmCall) -> Response:
        return self._response(call, self._require(self._store.read(), call.id))

    def _list_regions(self, call: ArmCall) -> list[Document]:
        hsm = self._require(self._store.read(), call.id.parent)
        primary = {"name": hsm.location, "provisioningState": "Succeeded", "isPrimary": True}
        return [primary, *hsm_regions.documents(hsm, _route(hsm, self._read_routes()))]

    def _list_deleted(self, call: ArmCall) -> list[Document]:
        deleted = self._deleted(self._store.read())
        return [documents.deleted_document(item, str(call.subscription)) for item in deleted]

    def _get_deleted(self, call: ArmCall) -> Response:
        hsm = self._require_deleted_at(self._store.read(), call.id)
        return Response(200, documents.deleted_document(hsm, str(call.subscription)))

    def _check_name(self, call: ArmCall) -> Response:
        name, resources = call.body(_NAME_CHECK).string("name"), self._store.read()
        if not is_hsm_name(name):
            reason, message = "AccountNameInvalid", f"The name must have {HSM_NAME_RULE}."
        elif _find_by_name([*self._running(resources), *self._deleted(resources)], name):
            reason, message = "AlreadyExists", f"The name '{name}' is already in use."
        else:
            return Response(200, {"nameAvailable": True})
        return Response(200, {"nameAvailable": False, "reason": reason, "message": message})

    def _get_operation(self, call: ArmCall) -> Response:
        """Return the status of a long-running operation.

        Its id is the Managed HSM's ``instance_id``, with a suffix for a PUT or PATCH request.
        """
        resources = self._store.read()
        instance_id, _, operation = call.id.name.partition(".")
        if operation:
            for item in self._running(resources):
                if item.instance_id == instance_id:
                    return self._write_result(call, item, operation)
            raise not_found(call.id)
        hsm = next((item for item in resources.hsms.values() if item.instance_id == instance_id), None)
        if hsm and hsm.deleted_at and _route(hsm, self._read_routes()).status != hsm.wanted(self._now()):
            return _accepted(call, hsm)
        if call.engine.compat.enforces(compat_rules.HSM_POLLING):
            return Response(200)
        return Response(200, {"status": "Succeeded"})

    def _write_result(self, call: ArmCall, hsm: ManagedHsm, operation: str) -> Response:
        routes = self._read_routes()
        document = self._document(call, hsm, routes)
        state = document["properties"]["provisioningState"]
        if state in _IN_PROGRESS:
            return accepted(call, call.id)
        if state == "Failed":
            raise ApiError(400, "ProvisioningFailed", document["properties"]["statusMessage"])
        if operation == _CREATE:
            # Any caller may poll, so the resource is read with the caller's roles.
            return call.engine.dispatch(call.to(ResourceId.parse(document["id"])))
        if operation == _REGIONS and hsm.extension is None and (lost := _route(hsm, routes).lost_changes):
            message = f"removed a region of the Managed HSM {hsm.name}; changes lost with it: {lost}"
            call.report(compat_rules.LOST_CHANGES, message)
        return Response(200)

    # -- writes --------------------------------------------------------------------------

    def _put(self, call: ArmCall) -> Response:
        body, name = call.body(documents.SCHEMA), call.id.name
        mode = body.nested("properties").string("createMode").lower()
        if mode not in {"", "default", "recover"}:
            raise body.nested("properties").field_error("must be 'default' or 'recover'", "createMode")
        if not is_hsm_name(name):
            raise ApiError(
                400, "InvalidResourceName", f"The name of a Managed HSM must have {HSM_NAME_RULE}."
            )
        with self._update(name) as resources:
            existing = _find_by_name(self._running(resources), name)
            if existing and existing.group.lower() != call.id.group.lower():
                message = f"The name '{name}' is already in use in the resource group '{existing.group}'."
                raise ApiError(409, "Conflict", message)
            operation = _UPDATE
            if mode == "recover":
                hsm = _with_recovery_fields(existing or self._recover_hsm(resources, call), body)
            elif existing:
                hsm = documents.apply_update(existing, body, merge=False)
            else:
                hsm = self._new_hsm(resources, call, body)
                operation = _CREATE
            _report_mistakes(call, body)
            hsm, operation = self._with_regions(call, hsm, body, operation)
            hsm = self._with_author(call, hsm, operation)
            self._save(resources, hsm)
        return self._write_response(call, hsm, operation)

    def _new_hsm(self, resources: Resources, call: ArmCall, body: JsonFields) -> ManagedHsm:
        name = call.id.name
        if _find_by_name(self._deleted(resources), name):
            message = f"A deleted Managed HSM is named '{name}'. Recover it, or purge it and try again."
            raise ApiError(409, "Conflict", message)
        hsm = documents.new_hsm(name, _group_name(resources, call), body, int(self._now()))
        self._check_quota(resources)
        resources.hsms.pop(name.lower(), None)
        if len(resources.hsms) >= limits.MANAGED_HSM_RECORDS_MAX:
            retained = [*self._running(resources), *self._deleted(resources)]
            purged = next((key for key, item in resources.hsms.items() if item not in retained), None)
            if purged is None:
                raise ApiError(409, "QuotaExceeded", "Too many Managed HSMs are soft-deleted. Purge one.")
            del resources.hsms[purged]
        return hsm

    def _recover_hsm(self, resources: Resources, call: ArmCall) -> ManagedHsm:
        hsm = self._require_deleted(resources, call.id.name)
        if hsm.wanted(self._now()) == "purged":
            raise ApiError(409, "Conflict", f"The Managed HSM '{hsm.name}' is being purged.")
        self._check_quota(resources)
        return replace(hsm, deleted_at=0, group=_group_name(resources, call))

    def _patch(self, call: ArmCall) -> Response:
        body = call.body(documents.SCHEMA)
        with self._update(call.id.name) as resources:
            hsm = documents.apply_update(self._require(resources, call.id), body, merge=True)
            _report_mistakes(call, body)
            hsm, operation = self._with_regions(call, hsm, body, _UPDATE)
            hsm = self._with_author(call, hsm, operation)
            self._save(resources, hsm)
        return self._write_response(call, hsm, operation)

    def _with_regions(
        self, call: ArmCall, hsm: ManagedHsm, body: JsonFields, operation: str
    ) -> tuple[ManagedHsm, str]:
        """Apply ``properties.regions``. Also return the request's operation, which that may change."""
        routes = self._read_routes()
        changed = hsm_regions.apply_update(call, hsm, body.nested("properties"), _route(hsm, routes))
        if changed.extension == hsm.extension or operation == _CREATE:
            return changed, operation
        if self._is_first_pool(hsm) and routes.first_pool.has_external_store:
            raise ApiError(409, "Conflict", "A pool with an external store cannot have a second region.")
        return changed, _REGIONS

    def _with_author(self, call: ArmCall, hsm: ManagedHsm, operation: str) -> ManagedHsm:
        written = system_data.after_write(
            hsm.written,
            author=call.permissions.caller.object_id,
            time=timestamps.from_unix(int(self._now())),
            creates=operation == _CREATE,
        )
        return replace(hsm, written={**hsm.written, system_data.FIELD: written})

    def _patched(self, call: ArmCall) -> Document | None:
        hsm = self._find(self._store.read(), call.id)
        if hsm is None:
            return None
        changed = documents.apply_update(hsm, call.body(documents.SCHEMA), merge=True)
        return self._document(call, changed, self._read_routes())

    def _check_deletion(self, call: ArmCall) -> None:
        unsaved = self._store.read()
        if hsm := self._find(unsaved, call.id):
            self._soft_delete(unsaved, hsm)

    def _delete(self, call: ArmCall) -> Response:
        with self._store.transaction() as resources:
            hsm = self._find(resources, call.id)
            if hsm is None:
                return Response(204)
            self._soft_delete(resources, hsm)
        return _accepted(call, hsm)

    def _purge(self, call: ArmCall) -> Response:
        with self._store.transaction() as resources:
            hsm = self._require_deleted_at(resources, call.id.parent)
            if hsm.purge_protection and self._now() < hsm.purge_at:
                message = f"The Managed HSM '{hsm.name}' has purge protection until its scheduled purge date."
                raise ApiError(403, "Forbidden", message)
            self._save(resources, replace(hsm, purged=True))
        return _accepted(call, hsm)

    def _soft_delete(self, resources: Resources, hsm: ManagedHsm) -> None:
        hsm_regions.check_deletion(hsm, _route(hsm, self._read_routes()))
        if self._is_first_pool(hsm):
            message = f"The Managed HSM '{hsm.name}' runs this Resource Manager. Stop it with mhsm down."
            raise ApiError(409, "Conflict", message)
        # As in Azure, a recovered Managed HSM needs new private endpoints.
        written = private_link.stored_with(hsm.written, [])
        self._save(resources, replace(hsm, deleted_at=int(self._now()), written=written))

    @contextmanager
    def _update(self, name: str) -> Iterator[Resources]:
        """Run a transaction, and wait until the pool of an existing Managed HSM has its network rules.

        A new or recovered Managed HSM gets them before its pool starts.
        """
        with self._updating:
            with self._store.transaction() as resources:
                before = _find_by_name(self._running(resources), name)
                yield resources
                after = _find_by_name(self._running(resources), name)
                if before is None or after is None:
                    return
                wanted = firewall_of(after.written)
            if not await_supervisor(lambda: self._has_firewall_or_is_down(after, wanted), self._sleep):
                message = (
                    f"The network rules of '{after.name}' are stored, but its pool does not have them yet."
                )
                raise ApiError(503, "ServiceUnavailable", message, POLL_SOON)

    def _has_firewall_or_is_down(self, hsm: ManagedHsm, wanted: Firewall) -> bool:
        route = _route(hsm, self._read_routes())
        return route.firewall == wanted or route.status in {"failed", "stopping", "stopped", "purged"}

    def _save(self, resources: Resources, hsm: ManagedHsm) -> None:
        if not self._is_first_pool(hsm):
            resources.hsms[hsm.name.lower()] = hsm
            return
        resources.first_pool_tags = hsm.tags
        resources.first_pool_extension = hsm.extension
        resources.first_pool_purge_protection = hsm.purge_protection
        resources.first_pool_identity = hsm.written.get("identity", {})
        resources.first_pool_system_data = hsm.written.get(system_data.FIELD, {})
        resources.first_pool_network = {
            name: hsm.written[name] for name in NETWORK_FIELDS if name in hsm.written
        }

    def _check_quota(self, resources: Resources) -> None:
        most = self._read_routes().managed_hsms_max
        if len(self._running(resources)) > most:
            message = (
                f"The quota of {most} additional Managed HSMs is reached. "
                "Delete one, or raise the quota with mhsm up --managed-hsms-max."
            )
            raise ApiError(409, "QuotaExceeded", message)

    # -- lookups -------------------------------------------------------------------------

    def _is_first_pool(self, hsm: ManagedHsm) -> bool:
        return hsm.instance_id == self._first_pool.instance_id

    def _running(self, resources: Resources) -> list[ManagedHsm]:
        route = _route(self._first_pool, self._read_routes())  # it also shows mhsm up --purge-protection
        protected = any(
            (self._first_pool.purge_protection, resources.first_pool_purge_protection, route.purge_protection)
        )
        written = {**resources.first_pool_network, system_data.FIELD: resources.first_pool_system_data}
        if resources.first_pool_identity:
            written["identity"] = resources.first_pool_identity
        first = replace(
            self._first_pool,
            tags=resources.first_pool_tags,
            purge_protection=protected,
            written=written,
            extension=resources.first_pool_extension,
        )
        return [first, *(item for item in resources.hsms.values() if not item.deleted_at)]

    def _deleted(self, resources: Resources) -> list[ManagedHsm]:
        """Return the soft-deleted Managed HSMs, including those whose purge has not finished."""
        routes, first = self._read_routes(), self._first_pool.name.lower()
        deleted = [item for name, item in resources.hsms.items() if item.deleted_at and name != first]
        return [item for item in deleted if _route(item, routes).status != "purged"]

    def _find(self, resources: Resources, target: ResourceId) -> ManagedHsm | None:
        hsm = _find_by_name(self._running(resources), target.name)
        return hsm if hsm and hsm.group.lower() == target.group.lower() else None

    def _require(self, resources: Resources, target: ResourceId) -> ManagedHsm:
        hsm = self._find(resources, target)
        if hsm is None:
            raise not_found(target)
        return hsm

    def _require_deleted(self, resources: Resources, name: str) -> ManagedHsm:
        hsm = _find_by_name(self._deleted(resources), name)
        if hsm is None:
            raise ApiError(404, "ResourceNotFound", f"No deleted Managed HSM is named '{name}'.")
        return hsm

    def _require_deleted_at(self, resources: Resources, target: ResourceId) -> ManagedHsm:
        """Return the deleted Managed HSM that an id names. It must be in the id's location."""
        hsm = self._require_deleted(resources, target.name)
        if hsm.location != location_name(target.parent.name):
            raise not_found(target)
        return hsm

    def _document(self, call: ArmCall, hsm: ManagedHsm, routes: Routes) -> Document:
        return documents.document(hsm, _route(hsm, routes), str(call.subscription), self._tenant_id)

    def _response(self, call: ArmCall, hsm: ManagedHsm) -> Response:
        document = self._document(call, hsm, self._read_routes())
        provisioning = document["properties"]["provisioningState"] in _IN_PROGRESS
        return Response(200, document, POLL_SOON if provisioning else {})

    def _write_response(self, call: ArmCall, hsm: ManagedHsm, operation: str) -> Response:
        if operation == _REGIONS and balancer.first_ready(_route(hsm, self._read_routes()).partitions):
            # The supervisor may not have seen a recent activation, and the operation would then end at once.
            await_supervisor(lambda: _route(hsm, self._read_routes()).status != "inactive", self._sleep)
        is_polled = operation == _REGIONS or call.engine.compat.enforces(compat_rules.HSM_POLLING)
        if is_polled and not call.in_deployment:  # a deployment polls the resource itself
            return _accepted(call, hsm, f".{operation}")
        return self._response(call, hsm)


def _with_recovery_fields(hsm: ManagedHsm, body: JsonFields) -> ManagedHsm:
    """Apply the body of a request to recover a Managed HSM, which may be the repetition of an earlier one."""
    if "identity" in body:
        hsm = replace(hsm, written={**hsm.written, "identity": body.nested("identity").value})
    # Clients send defaults for the fields that were fixed at creation. Azure ignores them.
    properties = body.nested("properties")
    if properties.flag("enablePurgeProtection") and not hsm.purge_protection:
        raise properties.field_error(
            "cannot be turned on while recovering a deleted Managed HSM", "enablePurgeProtection"
        )
    rules = {
        name: properties.value[name] for name in ("networkAcls", "publicNetworkAccess") if name in properties
    }
    restricted = documents.apply_update(hsm, JsonFields({"properties": rules}), merge=True)
    # Clients send open default rules, which must not replace the rules of the deleted Managed HSM.
    return hsm if allowed_networks(properties) is None else restricted


def _report_mistakes(call: ArmCall, body: JsonFields) -> None:
    mistakes = list(hsm_firewalls.rejected_by_azure(body.nested("properties")))
    sku = body.nested("sku").string("name")
    if sku and sku.lower() not in map(str.lower, documents.SKUS):
        mistakes.append("an unknown SKU")
    for mistake in mistakes:
        error = ApiError(400, "BadRequest", f"A Managed HSM cannot have {mistake}.")
        call.report(compat_rules.HSM_RESOURCE, f"gave the Managed HSM {call.id.name} {mistake}", error)


def _find_by_name(hsms: Sequence[ManagedHsm], name: str) -> ManagedHsm | None:
    return next((item for item in hsms if item.name.lower() == name.lower()), None)


def _group_name(resources: Resources, call: ArmCall) -> str:
    """Return the name of the request's resource group, in the letter case used when it was created."""
    group = resources.groups.get(call.id.group.lower())
    return group.name if group else call.id.group


def _route(hsm: ManagedHsm, routes: Routes) -> HsmRoute:
    route = routes.hsms.get(hsm.name.lower())
    return route if route and route.instance_id == hsm.instance_id else HsmRoute("starting")


def _accepted(call: ArmCall, hsm: ManagedHsm, suffix: str = "") -> Response:
    location = call.subscription.child(_LOCATIONS, hsm.location)
    return accepted(call, location.child(_OPERATIONS, hsm.instance_id + suffix))
