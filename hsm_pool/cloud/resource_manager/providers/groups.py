"""Handles Resource Manager requests that manage resource groups or list the resources in them.

A group exists if it was created through this API, or if an existing resource has it as its resource group.
The second rule is needed for vaults that were created through another API, and for the pool that ``mhsm up``
started.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.fields import location_of, tags_of
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, ResourceType, group_not_found
from hsm_pool.cloud.resource_manager.providers.managed_hsms import ManagedHsms
from hsm_pool.cloud.resource_manager.state import Group, Resources, Store
from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.azure.resource_filters import RESOURCE_FIELDS, TAG_FIELDS
from hsm_pool.common.azure.resource_ids import GROUP_TYPE, SUBSCRIPTION_TYPE, ResourceId

_NAME: Final = re.compile(r"[-\w.()]{0,89}[-\w()]")
_SCHEMA: Final = Schema("id", "name", "type", "location", "tags", "managedBy", "properties")
_SUMMARY: Final = ("id", "name", "type", "location", "tags", "kind", "sku", "identity")


class Groups:
    """Handles resource group requests. Thread-safe."""

    def __init__(
        self,
        store: Store,
        documents: DocumentStore,
        hsms: ManagedHsms,
        stop_deployments: Callable[[ResourceId], None],
    ) -> None:
        self._stop_deployments = stop_deployments
        self._store = store
        self._documents = documents
        self._hsms = hsms

    def types(self) -> Sequence[ResourceType]:
        access = Access.NAMED_READERS
        handlers = (self._find, self._list, self._put, self._patch, self._delete)
        return [
            ResourceType(
                GROUP_TYPE, *handlers, release=self._release, access=access, filter_fields=TAG_FIELDS
            ),
            *(
                ResourceType(
                    f"{scope}/resources", list=_resources, access=access, filter_fields=RESOURCE_FIELDS
                )
                for scope in (SUBSCRIPTION_TYPE, GROUP_TYPE)
            ),
        ]

    def has_group(self, target: ResourceId) -> bool:
        """Return whether a resource's group exists, unless only a vault implies it."""
        return target.group.lower() in {*self._store.read().groups, self._hsms.first_group.lower()}

    def _group(self, call: ArmCall) -> Group | None:
        name = call.id.name
        group = self._store.read().groups.get(name.lower())
        if group is None and _NAME.fullmatch(name):
            return _implicit_groups(call.to(call.id)).get(name.lower())
        return group

    def _require(self, call: ArmCall) -> Group:
        group = self._group(call)
        if group is None:
            raise group_not_found(call.id)
        return group

    def _find(self, call: ArmCall) -> Document | None:
        group = self._group(call)
        return _document(call, group) if group else None

    def _list(self, call: ArmCall) -> list[Document]:
        groups = _implicit_groups(call.to(call.subscription)) | self._store.read().groups
        return [_document(call, group) for group in groups.values()]

    def _put(self, call: ArmCall) -> Response:
        name, body = call.id.name, call.body(_SCHEMA)
        if not _NAME.fullmatch(name):
            rule = "1 to 90 letters, digits, underscores, hyphens, parentheses and periods, not ending with ."
            raise ApiError(400, "InvalidResourceGroup", f"The name of a resource group must have {rule}")
        group = Group(name, location_of(body), tags_of(body, {}))
        with self._store.transaction() as resources:
            existing = resources.groups.get(name.lower())
            if existing and existing.location != group.location:
                message = f"The resource group already exists in location '{existing.location}'."
                raise ApiError(409, "InvalidResourceGroupLocation", message)
            group = replace(group, name=existing.name if existing else name)
            _save(resources, group)
        return Response(200 if existing else 201, _document(call, group))

    def _patch(self, call: ArmCall) -> Response:
        found = self._require(call)
        with self._store.transaction() as resources:
            group = resources.groups.get(found.name.lower(), found)
            group = replace(group, tags=tags_of(call.body(_SCHEMA), group.tags))
            _save(resources, group)
        return Response(200, _document(call, group))

    def _release(self, call: ArmCall) -> None:
        group, stored = self._group(call), self._store.read()
        if group is None:
            return
        self._hsms.delete_group(stored, group.name)  # a dry run: fail before a vault is deleted
        if group.name.lower() not in stored.groups:
            # It would otherwise disappear with its last vault, and keep its roles. The quota may be reached.
            with suppress(ApiError), self._store.transaction() as resources:
                _save(resources, group)
        self._stop_deployments(call.id)
        for resource in call.engine.resources(call):
            call.engine.release(call.to(ResourceId.parse(resource["id"]), "DELETE"))

    def _delete(self, call: ArmCall) -> Response:
        """Delete the resources in a group, then the group. Vaults and Managed HSMs are soft-deleted."""
        group = self._require(call)
        self._documents.delete(call.id.key)  # first: if it fails, a retry must still find the group
        with self._store.transaction() as resources:
            self._hsms.delete_group(resources, group.name)
            resources.groups.pop(group.name.lower(), None)
        return Response(200)


def _resources(call: ArmCall) -> list[Document]:
    resources = call.engine.resources(call.to(call.id.parent))
    return [{name: resource[name] for name in _SUMMARY if name in resource} for resource in resources]


def _implicit_groups(call: ArmCall) -> dict[str, Group]:
    found = (
        Group(ResourceId.parse(resource["id"]).group, resource["location"])
        for resource in call.engine.resources(call)
    )
    return {group.name.lower(): group for group in found}


def _save(resources: Resources, group: Group) -> None:
    if group.name.lower() not in resources.groups and len(resources.groups) >= limits.RESOURCE_GROUPS_MAX:
        message = f"A subscription has at most {limits.RESOURCE_GROUPS_MAX} resource groups."
        raise ApiError(409, "ResourceGroupQuotaExceeded", message)
    resources.groups[group.name.lower()] = group


def _document(call: ArmCall, group: Group) -> Document:
    return {
        "id": f"{call.subscription}/resourceGroups/{group.name}",
        "name": group.name,
        "type": "Microsoft.Resources/resourceGroups",
        "location": group.location,
        "tags": group.tags,
        "properties": {"provisioningState": "Succeeded"},
    }
