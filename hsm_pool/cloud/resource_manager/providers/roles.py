"""Role assignments and role definitions, which the first pool stores, and a caller's permissions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager import recorded_types
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, ResourceType, not_found
from hsm_pool.cloud.resource_manager.providers import vaults
from hsm_pool.common.azure import resource_filters
from hsm_pool.common.azure.arm_json import field_at

_NAMESPACE: Final = "Microsoft.Authorization"
_ANY_SUBSCRIPTION: Final = "/subscriptions/00000000-0000-0000-0000-000000000000"
_ALL_ACTIONS: Final[Document] = {"actions": ["*"], "notActions": [], "dataActions": [], "notDataActions": []}


class Roles:
    def __init__(self, first_pool: FirstPool) -> None:
        self._first_pool = first_pool

    def types(self) -> Sequence[ResourceType]:
        return [
            ResourceType(f"{_NAMESPACE}/roleAssignments", forward=self._forward),
            ResourceType(f"{_NAMESPACE}/roleDefinitions", forward=self._definitions),
            ResourceType(f"{_NAMESPACE}/permissions", list=_permissions, access=Access.EVERYONE),
        ]

    def _definitions(self, call: ArmCall) -> Response:
        """Serve the pool's roles. A lookup that finds none there falls back to those of recorded services."""
        request = call.request
        if request.method != "GET":
            return self._forward(call)
        prefix = "" if call.id.parent.pairs else _ANY_SUBSCRIPTION  # the pool has no route at the tenant
        response = self._first_pool.forward(replace(request, target=prefix + request.target))
        recorded, guid = recorded_types.table().roles, call.id.name.lower()
        # The pool names an unknown role by its GUID.
        is_unknown = field_at(response.value, "properties", "roleName") == guid
        if guid in recorded and (is_unknown or response.status == HTTPStatus.NOT_FOUND):
            return Response(200, _recorded_role(call, guid))
        if not response.is_success:
            return response
        body = response.result()
        if prefix:
            for role in body["value"] if call.id.is_collection else [body]:
                role["id"] = role["id"].removeprefix(prefix)
        if call.id.is_collection and not body["value"] and "$filter" in request.query:
            wanted = resource_filters.parse(request.query["$filter"], ("roleName", "type", "atScopeAndBelow"))
            fields = {"type": "BuiltInRole", "atscopeandbelow": "true"}
            body["value"] = [
                _recorded_role(call, guid)
                for guid, name in recorded.items()
                if wanted(fields | {"rolename": name})
            ]
        return replace(response, value=body)

    def _forward(self, call: ArmCall) -> Response:
        # The pool knows only its vaults, so it cannot tell whether another scope exists.
        root = call.id.parent.root if call.request.method == "PUT" else None
        if root and root.type.lower() != vaults.TYPE.lower() and not call.engine.find(call.to(root)):
            call.permissions.require(f"{call.id.type}/write", call.id.parent)
            raise not_found(root)
        return self._first_pool.forward(call.request)


def _recorded_role(call: ArmCall, guid: str) -> Document:
    scope = call.subscription if call.id.subscription else ""
    return {
        "id": f"{scope}/providers/{_NAMESPACE}/roleDefinitions/{guid}",
        "name": guid,
        "type": f"{_NAMESPACE}/roleDefinitions",
        "properties": {
            "roleName": recorded_types.table().roles[guid],
            "type": "BuiltInRole",
            "description": "This role's service is not simulated, so it grants nothing.",
            "assignableScopes": ["/"],
            "permissions": [{name: [] for name in _ALL_ACTIONS}],
        },
    }


def _permissions(call: ArmCall) -> list[Document]:
    if call.permissions.caller.is_owner:
        return [_ALL_ACTIONS]
    return [{name: grant[name] for name in _ALL_ACTIONS} for grant in call.permissions.at(call.id.parent)]
