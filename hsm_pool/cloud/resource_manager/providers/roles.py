"""Role assignments and role definitions, which the first pool stores, and a caller's permissions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import Access, Call, ResourceType, not_found
from hsm_pool.cloud.resource_manager.providers import vaults

_NAMESPACE: Final = "Microsoft.Authorization"
_ALL_ACTIONS: Final[Document] = {"actions": ["*"], "notActions": [], "dataActions": [], "notDataActions": []}


class Roles:
    """Forwards requests for roles to the first pool."""

    def __init__(self, first_pool: FirstPool) -> None:
        self._first_pool = first_pool

    def types(self) -> Sequence[ResourceType]:
        return [
            ResourceType(f"{_NAMESPACE}/roleAssignments", forward=self._forward),
            ResourceType(f"{_NAMESPACE}/roleDefinitions", forward=self._forward),
            ResourceType(f"{_NAMESPACE}/permissions", list=_permissions, access=Access.EVERYONE),
        ]

    def _forward(self, call: Call) -> Response:
        # The pool knows only its vaults, so it cannot tell whether another scope exists.
        root = call.id.parent.root if call.request.method == "PUT" else None
        if root and root.type.lower() != vaults.TYPE.lower() and not call.engine.find(call.to(root)):
            call.permissions.require(f"{call.id.type}/write", call.id.parent)
            raise not_found(root)
        return self._first_pool.forward(call.request)


def _permissions(call: Call) -> list[Document]:
    if call.permissions.caller.is_owner:
        return [_ALL_ACTIONS]
    return [{name: grant[name] for name in _ALL_ACTIONS} for grant in call.permissions.at(call.id.parent)]
