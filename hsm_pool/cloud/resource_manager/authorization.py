"""Decides which management actions a caller may perform, from the role assignments in the first pool."""

from __future__ import annotations

from collections.abc import Callable

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.tenant.principals import Caller
from hsm_pool.common.azure import action_patterns
from hsm_pool.common.azure.resource_ids import ResourceId, contains


class Permissions:
    """A caller's permissions during one request.

    ``read_grants`` asks the pool for the scope and the action patterns of each of the caller's roles. It is
    called at most once, and never for an owner, who can therefore work while the pool is down.
    """

    def __init__(self, caller: Caller, read_grants: Callable[[], list[Document]]) -> None:
        self.caller = caller
        self._read_grants = read_grants
        # Not a cached_property: in Python 3.11, all instances would share one lock while they ask the pool.
        self._grants: list[Document] | None = None

    def for_next_request(self) -> Permissions:
        """Return the same caller's permissions, which ask the pool again."""
        return Permissions(self.caller, self._read_grants)

    def at(self, scope: ResourceId) -> list[Document]:
        if self._grants is None:
            self._grants = self._read_grants()
        return [grant for grant in self._grants if contains(grant["scope"], scope.key)]

    def allows(self, action: str, scope: ResourceId) -> bool:
        return self.caller.is_owner or any(
            action_patterns.allows(grant["actions"], grant["notActions"], action) for grant in self.at(scope)
        )

    def require(self, action: str, scope: ResourceId, code: str = "AuthorizationFailed") -> None:
        """Raise ApiError unless the caller may perform an action at a scope."""
        if not self.allows(action, scope):
            raise self.denial(action, scope, code)

    def denial(self, action: str, scope: ResourceId, code: str = "AuthorizationFailed") -> ApiError:
        message = (
            f"The client with object id '{self.caller.object_id}' does not have authorization to perform "
            f"action '{action}' over scope '{scope}'. It needs a role at that scope or above it."
        )
        return ApiError(403, code, message)
