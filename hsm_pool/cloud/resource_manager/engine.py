"""Applies Resource Manager's conventions to a request, and calls the handler of its resource type."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.resource_manager import lists, request_rules
from hsm_pool.cloud.resource_manager.authorization import Permissions
from hsm_pool.cloud.resource_manager.compat import Compatibility
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.locks import Locks
from hsm_pool.cloud.resource_manager.policy import assignments, enforcement
from hsm_pool.cloud.resource_manager.provider import (
    Access,
    ArmCall,
    Handler,
    Provider,
    ResourceType,
    not_found,
)
from hsm_pool.cloud.resource_manager.scope_guard import ScopeGuard
from hsm_pool.cloud.tenant.directory import Directory
from hsm_pool.cloud.tenant.principals import Caller
from hsm_pool.common.azure import arm_json
from hsm_pool.common.azure.resource_ids import GROUP_TYPE, ResourceId
from hsm_pool.errors import InvalidField

_VERBS: Final = {"GET": "read", "PUT": "write", "PATCH": "write", "DELETE": "delete", "POST": "action"}
"""The last segment of the RBAC action that each HTTP method requires."""


class Engine:
    """Serves ``management.azure.com``. Thread-safe.

    One of the ``providers`` must serve resource groups. ``other_type`` returns the handlers for any other
    type, or raises ApiError. ``sync_policy`` sends the stored policy assignments to the pools.
    """

    def __init__(
        self,
        providers: Iterable[Provider],
        other_type: Callable[[ResourceId], ResourceType],
        documents: DocumentStore,
        first_pool: FirstPool,
        compat: Compatibility,
        has_group: Callable[[ResourceId], bool],
        sync_policy: Callable[[], None] = lambda: None,
    ) -> None:
        self.compat = compat
        self.has_group = has_group
        self._sync_policy = sync_policy
        self._locks = Locks(documents)
        self._policy_enforcer = enforcement.PolicyEnforcer(documents)
        self._guard = ScopeGuard()
        self._types = {
            kind.name.lower(): kind for provider in (*providers, self._locks) for kind in provider.types()
        }
        self._other_type = other_type
        self._documents = documents
        self._first_pool = first_pool

    def handle(self, request: Request, caller: Caller) -> Response:
        """Handle a request from an authenticated caller.

        Raises:
            ApiError: The request is rejected or fails.
            InvalidField: The request is malformed.
        """
        permissions = Permissions(caller, partial(self._first_pool.grants, request))
        try:
            target = ResourceId.from_segments(request.parts, "The path")
        except InvalidField as error:
            raise ApiError(400, "InvalidResourceName", error.message) from None
        return self.dispatch(ArmCall(request, target, permissions, self))

    def dispatch(self, call: ArmCall) -> Response:
        """Run a request with all checks."""
        kind = self._type_of(call.id)
        method = "GET" if call.request.method == "HEAD" else call.request.method
        handle = self._handler(call, kind, method)
        if method == "DELETE":
            return self.compat.serve(partial(self._delete, call, kind, handle))
        with nullcontext() if method == "GET" else self._guard.hold(call.id, deleting=False):
            call, _ = self.check(call)
            return self.compat.serve(partial(self._run, kind, handle, _normalized(call)))

    def _delete(self, call: ArmCall, kind: ResourceType, handle: Handler) -> Response:
        """Delete a resource after what depends on it, so that a failure leaves nothing orphaned."""
        call, target = self.check(call)  # before the guard, so that a denied request delays no other
        request_rules.check(call, f"{call.id.type}/delete", Directory(self._documents))
        with self._guard.hold(target, deleting=True):
            self._locks.check("DELETE", target)  # a write in progress may have added one
            has_policies = self._documents.has_below(target.key, assignments.TYPE)
            if not kind.forward:
                self.release(call)
                self._first_pool.delete_role_assignments(call.request, target, call.permissions.caller)
            response = handle(call)
            if response.is_success:
                if kind.name != GROUP_TYPE:  # a group's handler has already deleted its documents
                    self._documents.delete(target.key)
                if has_policies:
                    self._sync_policy()
        return response

    def release(self, call: ArmCall) -> None:
        if release := self._type_of(call.id).release:
            release(call)

    def check(self, call: ArmCall) -> tuple[ArmCall, ResourceId]:
        """Apply the checks of :meth:`dispatch`. Return the handler's call, and the id that locks see."""
        kind = self._type_of(call.id)
        method = "GET" if call.request.method == "HEAD" else call.request.method
        if "api-version" not in call.request.query:
            raise ApiError(400, "MissingApiVersionParameter", "The query parameter api-version is required.")
        if kind.forward:
            target = self._check_forwarded(call, method)
        else:
            call = self._check(call, kind, method)
            target = call.id
        if method != "GET" and kind.access is not Access.EVERYONE:
            self._locks.check(method, target)
        return call, target

    def check_policy(self, call: ArmCall) -> None:
        self._policy_enforcer.check(call, self._type_of(call.id), report=False)

    def find(self, call: ArmCall) -> Document | None:
        find = self._type_of(call.id).find
        return find(call) if find else None

    def resources(self, call: ArmCall) -> list[Document]:
        """Return the resources in the group or subscription ``call.id``."""
        stored = self._documents.below(call.id.key)
        resources = [item for item in stored if "location" in item and ResourceId.parse(item["id"]).group]
        for kind in self._types.values():
            if kind.listed and kind.list:
                resources += kind.list(call.to(call.id.child(kind.name)))
        return resources

    def type_names(self) -> list[str]:
        """Return the names of the types that have a provider, without their actions."""
        return [kind.name for kind in self._types.values() if not kind.post]

    def _run(self, kind: ResourceType, handle: Handler, call: ArmCall) -> Response:
        action = f"{call.id.type}/{_VERBS.get(call.request.method, 'read')}"
        request_rules.check(call, action, Directory(self._documents))
        self._policy_enforcer.check(call, kind, report=True)
        return handle(call)

    def _type_of(self, target: ResourceId) -> ResourceType:
        return self._types.get(target.type.lower()) or self._other_type(target)

    def _handler(self, call: ArmCall, kind: ResourceType, method: str) -> Handler:
        if kind.forward:
            return kind.forward
        if call.id.is_collection and not kind.is_singleton:
            handlers = {"GET": partial(self._list, kind) if kind.list else kind.get, "POST": kind.post}
        else:
            get = kind.get or (self._get if kind.find else None)
            handlers = {"GET": get, "PUT": kind.put, "PATCH": kind.patch, "DELETE": kind.delete}
        if handler := handlers.get(method):
            return handler
        allowed = {name for name, handler in handlers.items() if handler}
        allow = ", ".join(sorted(allowed | {"HEAD"} if "GET" in allowed else allowed))
        message = f"The method {method} is not supported for {call.id.type}."
        raise ApiError(405, "MethodNotAllowed", message, {"Allow": allow})

    def _check(self, call: ArmCall, kind: ResourceType, method: str) -> ArmCall:
        """Authorize a request, check its group and parent, and return it with the stored form of its id."""
        is_list = method == "GET" and call.id.is_collection and kind.list is not None
        located = self._locate(call) if kind.needs_parent and call.id.parent.root else call.id
        call = replace(call, id=located or call.id)
        if not is_list and not _is_allowed(call, kind, _VERBS[method]):
            raise call.permissions.denial(f"{call.id.type}/{_VERBS[method]}", call.id)
        if method == "PUT" and call.id.parent.type == GROUP_TYPE:
            call.require_group()
        if located is None and method != "DELETE":
            if is_list and not _is_allowed(call, kind, "read"):
                raise call.permissions.denial(f"{call.id.type}/read", call.id)
            call.require_group()
            code = "ResourceNotFound" if method == "GET" else "ParentResourceNotFound"
            raise not_found(call.id.root or call.id, code)
        return call

    def _check_forwarded(self, call: ArmCall, method: str) -> ResourceId:
        """Check the group of a request that a pool authorizes, and return the id to which locks apply."""
        if method == "PUT":
            call.require_group()
        deletes_root = method == "DELETE" and call.id == call.id.root
        if method != "GET" and (self._locks.exist() or (deletes_root and self._documents.kinds())):
            return self._locate(call) or call.id
        return call.id

    def _locate(self, call: ArmCall) -> ResourceId | None:
        """Return the request's id with the stored group, or None if its top-level resource does not exist.

        A vault that Resource Manager did not create answers in any group, but has only one set of locks.
        """
        if call.id.root is None:
            return call.id
        root = self.find(call.to(call.id.root))
        if root is None:
            return None
        subscription, _, *rest = call.id.pairs
        group = ResourceId.parse(root["id"]).group
        if group.lower() == call.id.group.lower():
            return call.id
        return ResourceId((subscription, ("resourceGroups", group), *rest))

    def _get(self, call: ArmCall) -> Response:
        resource = self.find(call)
        if resource is None:
            call.require_group()
            raise not_found(call.id)
        checks_existence = call.request.method == "HEAD" and call.id.type == GROUP_TYPE
        return Response(204) if checks_existence else Response(200, resource)

    def _list(self, kind: ResourceType, call: ArmCall) -> Response:
        """List a collection. A caller without a role at its scope sees only the items that it may read."""
        assert kind.list
        items = list(kind.list(call))
        if not _is_allowed(call, kind, "read"):
            items = [item for item in items if "id" in item and _may_read(call, ResourceId.parse(item["id"]))]
            if not items and call.id.group:
                raise call.permissions.denial(f"{call.id.type}/read", call.id.parent)
        if not items and call.id.parent.type == GROUP_TYPE:
            call.require_group()
        return lists.page(call, items, kind.filter_fields)


def _normalized(call: ArmCall) -> ArmCall:
    """Return the call whose body the checks and the handler read."""
    if call.request.method not in {"PUT", "PATCH"}:
        return call
    try:
        given = call.request.json()
    except InvalidField:
        return call  # the handler rejects it, or reads it as lenient JSON
    body = arm_json.normalized(given)
    if body.keys() == given.keys():
        return call
    return replace(call, request=replace(call.request, body=json.dumps(body).encode()))


def _is_allowed(call: ArmCall, kind: ResourceType, verb: str) -> bool:
    if kind.access is Access.EVERYONE:
        return True
    if kind.access is Access.NAMED_READERS and verb == "read" and call.permissions.caller.is_named:
        return True
    return call.permissions.allows(f"{call.id.type}/{verb}", call.id)


def _may_read(call: ArmCall, target: ResourceId) -> bool:
    return call.permissions.allows(f"{target.type}/read", target)
