"""Stores resources of the types that are not simulated, so that a whole template can be deployed.

A recorded resource has no effect. A type whose purpose is to restrict access is therefore rejected.
"""

from __future__ import annotations

import re
import threading
import time
from dataclasses import replace
from functools import partial
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.provider import Call, Handler, ResourceType
from hsm_pool.cloud.resource_manager.providers import subnets
from hsm_pool.cloud.resource_manager.providers.identity_blocks import IdentityBlocks
from hsm_pool.cloud.resource_manager.providers.subscription import register_action
from hsm_pool.cloud.resource_manager.stored import StoredResources, returned_fields
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.resource_ids import SUBSCRIPTION_TYPE, ResourceId

_NAMESPACE: Final = re.compile(r"[A-Za-z0-9]{1,64}(\.[A-Za-z0-9]{1,64}){1,3}")
_SIMULATED_NAMESPACES: Final = (
    "microsoft.keyvault/",
    "microsoft.managedidentity/",
    "microsoft.resources/",
    "microsoft.authorization/",
)
"""Callers expect an effect from every type in these namespaces."""
SCRIPT_TYPE: Final = "microsoft.resources/deploymentscripts"
"""The exception: a script is recorded, and its deployment reports that it was not run."""
_RESTRICTING_TYPES: Final = (
    "microsoft.authorization/policy",
    "microsoft.authorization/denyassignments",
    "microsoft.blueprint/",
    "microsoft.network/networksecurityperimeters",
    "microsoft.resources/deploymentstacks",
)
PARTLY_RECORDED_TYPES: Final = (
    "microsoft.storage/storageaccounts",
    "microsoft.sql/servers",
    "microsoft.sql/servers/databases",
    "microsoft.compute/diskencryptionsets",
)
"""The types whose provider simulates encryption, and records the other fields."""
_ACCOUNT, _SERVER = "microsoft.storage/storageaccounts", "microsoft.sql/servers"
_DEFAULT_CHILDREN: Final[dict[str, Document]] = {
    f"{_ACCOUNT}/blobservices/default": {},
    f"{_ACCOUNT}/fileservices/default": {},
    f"{_ACCOUNT}/queueservices/default": {},
    f"{_ACCOUNT}/tableservices/default": {},
    f"{_SERVER}/connectionpolicies/default": {"connectionType": "Default"},
    f"{_SERVER}/sqlvulnerabilityassessments/default": {"state": "Disabled"},
    f"{_SERVER}/databases/backuplongtermretentionpolicies/default": {},
    f"{_SERVER}/databases/backupshorttermretentionpolicies/default": {"retentionDays": 7},
    f"{_SERVER}/databases/geobackuppolicies/default": {"state": "Enabled"},
    f"{_SERVER}/databases/transparentdataencryption/current": {"state": "Enabled"},
}
"""The properties of the children that Azure creates together with their parent, by type and name."""


class WrittenTypes:
    """Tracks in memory when each recorded type was last written, for ``mhsm run``. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._latest: dict[str, tuple[str, int]] = {}
        """The spelling and Unix milliseconds of each lowercase type, oldest first."""

    def add(self, name: str) -> None:
        with self._lock:
            self._latest.pop(name.lower(), None)
            self._latest[name.lower()] = name, time.time_ns() // 1_000_000
            if len(self._latest) > limits.RECORDED_TYPES_REPORTED_MAX:
                del self._latest[next(iter(self._latest))]

    def since(self, time_ms: int) -> list[str]:
        """Return the types that were written at or after a time, sorted."""
        with self._lock:
            return sorted(name for name, written_ms in self._latest.values() if written_ms >= time_ms)


class RecordedTypes:
    """The handlers for every type that has no provider."""

    def __init__(self, documents: DocumentStore, identities: IdentityBlocks, written: WrittenTypes) -> None:
        self._resources = StoredResources(documents, _record, None, render=returned_fields)
        self._subnets = subnets.Subnets(documents, returned_fields).type()
        self._register = register_action(documents)
        self._identities = identities
        self._written = written

    def type_of(self, target: ResourceId) -> ResourceType:
        """Return the handlers for the type of ``target``.

        Raises:
            ApiError: The type cannot be recorded.
        """
        name = target.type.lower()
        if target.parent.type == SUBSCRIPTION_TYPE and name.partition("/")[2] == self._register.name:
            return self._register
        if name.startswith(_RESTRICTING_TYPES):
            message = f"{target.type} is not simulated. It restricts access, so it cannot just be recorded."
            raise ApiError(400, "InvalidResourceType", message)
        is_valid = target.subscription and _NAMESPACE.fullmatch(name.partition("/")[0])
        if not is_valid or (name.startswith(_SIMULATED_NAMESPACES) and name != SCRIPT_TYPE):
            raise ApiError(404, "InvalidResourceType", f"The resource type '{target.type}' is not simulated.")
        if name == subnets.TYPE.lower():
            return replace(self._subnets, put=partial(self._write, self._subnets.put))
        kind = self._identities.add_to(self._resources.type(target.type))
        if f"{name}/{target.name.lower()}" in _DEFAULT_CHILDREN:
            kind = replace(kind, find=partial(_find_or_default, kind))
        return replace(kind, put=partial(self._write, kind.put), patch=partial(self._write, kind.patch))

    def _write(self, handle: Handler | None, call: Call) -> Response:
        assert handle
        response = handle(call)
        self._written.add(call.id.type)
        # Clients reject 201 for types such as web apps and diagnostic settings, but rarely reject 200.
        return replace(response, status=200) if response.is_success else response


def _find_or_default(kind: ResourceType, call: Call) -> Document | None:
    assert kind.find
    found, target = kind.find(call), call.id
    if found or not call.engine.find(call.to(target.parent)):
        return found
    properties = dict(_DEFAULT_CHILDREN[f"{target.type}/{target.name}".lower()])
    return {"id": str(target), "name": target.name, "type": target.type, "properties": properties}


def _record(call: Call, body: JsonFields, stored: Document | None) -> Document:
    properties = {**body.nested("properties").value, "provisioningState": "Succeeded"}
    if call.id.type.lower() == subnets.NETWORK_TYPE.lower():
        properties["subnets"] = subnets.for_network(call.id, body.nested("properties"), stored)
    return {**body.value, "properties": properties}
