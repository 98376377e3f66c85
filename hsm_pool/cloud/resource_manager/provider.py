"""The interface between the Resource Manager engine and a resource type.

A provider describes each of its types with a :class:`ResourceType`. Before a handler is called, the engine
has checked the api-version, the caller's roles, the resource group, the parent resource and the locks.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from typing import Any, Final, Protocol
from urllib.parse import urlencode

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.resource_manager.authorization import Permissions
from hsm_pool.cloud.resource_manager.compat import Compatibility
from hsm_pool.cloud.resource_manager.first_pool import API_VERSION
from hsm_pool.common.azure import azure_hosts, compat_rules, request_schema
from hsm_pool.common.azure.compat_rules import CompatRule
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

POLL_SOON: Final = {"Retry-After": "1"}
"""Without this header, Azure's clients wait 30 seconds between polls."""


@dataclass(frozen=True, slots=True)
class ArmCall:
    """An authenticated request to Azure Resource Manager (ARM)."""

    request: Request
    id: ResourceId
    """The resource, collection or action that the request addresses."""
    permissions: Permissions
    engine: Dispatcher
    in_deployment: bool = False
    """Whether a deployment sends the request for its caller."""
    warn: Callable[[str, ResourceId, str], None] = lambda _code, _target, _message: None
    """Adds a warning to that deployment."""

    @property
    def subscription(self) -> ResourceId:
        """The subscription in the request path. All subscription ids refer to the same resources."""
        return ResourceId(self.id.pairs[:1])

    def body(self, schema: request_schema.Schema) -> JsonFields:
        """Return the request's JSON object.

        Raises:
            InvalidField: The body is malformed, or sets an access restriction that would not be enforced.
        """
        return JsonFields(request_schema.checked(self.request.json(), schema))

    def report(self, rule: CompatRule, message: str, error: ApiError | None = None) -> None:
        """Record a finding, and raise ``error`` if the rule is enforced. See :meth:`Compatibility.report`."""
        self.engine.compat.report(self.request, rule, message, error)

    def assume_exists(self, missing: ResourceId) -> bool:
        """Return whether Azure may have a resource that the pool lacks, and if so, report the assumption.

        The pool knows what a resource group contains only if it has that group. This sends no request.
        """
        if not missing.group or self.engine.has_group(missing):
            return False
        cause = f"the pool does not have the resource group {missing.group}"
        self.report(compat_rules.ASSUMED_RESOURCE, f"referred to {missing.type}/{missing.name}, but {cause}")
        self.warn("ResourceAssumed", missing, f"It is assumed to exist and has no effect, because {cause}.")
        return True

    def to(
        self,
        target: ResourceId,
        method: str = "GET",
        body: Mapping[str, Any] | None = None,
        api_version: str = API_VERSION,
    ) -> ArmCall:
        """Return another request by the same caller, which ``engine.dispatch`` can run."""
        request = replace(
            self.request,
            method=method,
            target=f"{target.url_path}?{urlencode({'api-version': api_version})}",
            body=b"" if body is None else json.dumps(body).encode(),
        )
        return replace(self, request=request, id=target, permissions=self.permissions.for_next_request())

    def require_group(self) -> None:
        """Raise ApiError if the request names a resource group that does not exist."""
        if self.id.group and not self.engine.find(self.to(ResourceId(self.id.pairs[:2]))):
            raise group_not_found(self.id)

    def url(self, target: ResourceId) -> str:
        """Return the URL of a resource, with this request's api-version."""
        query = urlencode({"api-version": self.request.query["api-version"]})
        return f"https://{azure_hosts.RESOURCE_MANAGER}{target.url_path}?{query}"


Handler = Callable[[ArmCall], Response]


class Access(Enum):
    """Who may use a resource type, in addition to the subscription's owners and callers with a role."""

    ROLES = auto()
    """Nobody else."""
    NAMED_READERS = auto()
    """The principals of ``mhsm run --as`` may read."""
    EVERYONE = auto()
    """Every authenticated caller. Such a type changes nothing, so locks do not apply."""


@dataclass(frozen=True, slots=True)
class ResourceType:
    """The handlers of a resource type. A request for a missing handler gets a 405."""

    name: str
    """The full type, such as ``Microsoft.KeyVault/managedHSMs``. For an action, its name follows."""
    find: Callable[[ArmCall], Document | None] | None = None
    """Returns the resource, or None if it does not exist. It serves GET and HEAD."""
    list: Callable[[ArmCall], Iterable[Document]] | None = None
    """Returns the whole collection. The engine applies the filter, the caller's roles and paging."""
    put: Handler | None = None
    patch: Handler | None = None
    delete: Handler | None = None
    """The engine deletes the role assignments at and below the id before it, and the documents after it."""
    post: Handler | None = None
    get: Handler | None = None
    """Serves GET instead of ``find``, for a response with another status or with headers."""
    forward: Handler | None = None
    """Serves all requests for a type that a pool stores. The pool then authorizes, filters and pages."""
    release: Callable[[ArmCall], None] | None = None
    """The first step in deleting the resource or its group, while the caller still has its roles. It removes
    the resource's state in a pool or another group, or raises ApiError to reject the deletion. It must be
    idempotent.
    """
    patched: Callable[[ArmCall], Document | None] | None = None
    """Returns the resource as ``patch`` would store it, or None if it does not exist. A type that policies
    apply to must have it.
    """
    access: Access = Access.ROLES
    filter_fields: Collection[str] | None = ()
    """The fields that ``$filter`` may name, or None if ``list`` applies the filter itself."""
    listed: bool = False
    """Whether ``list`` contributes to lists of all resources. Stored documents with a location always do."""
    is_singleton: bool = False
    """Whether the path of the only resource ends with its type, without a name."""
    needs_parent: bool = True
    """Whether the engine rejects a request if the top-level resource above it does not exist."""

    def wrap_writes(self, wrapper: Callable[[Handler, ArmCall], Response]) -> ResourceType:
        """Return a type whose ``put`` and ``patch`` call ``wrapper`` with the original handler."""
        assert self.put and self.patch
        return replace(self, put=partial(wrapper, self.put), patch=partial(wrapper, self.patch))


class Provider(Protocol):
    def types(self) -> Sequence[ResourceType]:
        """Return the types."""


class Dispatcher(Protocol):
    """What a provider may ask of the engine."""

    compat: Compatibility
    has_group: Callable[[ResourceId], bool]
    """Returns whether the group in an id exists, unless only a vault implies it. It sends no request."""

    def dispatch(self, call: ArmCall) -> Response:
        """Run a request with all checks, as if its caller had sent it.

        Raises:
            ApiError: The request is rejected. An error from a pool is returned as a response instead.
            InvalidField: The request is malformed.
        """

    def check(self, call: ArmCall) -> tuple[ArmCall, ResourceId]:
        """Apply the checks of :meth:`dispatch`. Return the handler's call, and the id that locks see."""

    def check_policy(self, call: ArmCall) -> None:
        """Raise ApiError if a policy assignment would deny the request."""

    def find(self, call: ArmCall) -> Document | None:
        """Return the resource ``call.id``, or None. Only a pool checks the caller's roles."""

    def resources(self, call: ArmCall) -> list[Document]:
        """Return the resources in the group or subscription ``call.id``. Only a pool checks roles."""

    def release(self, call: ArmCall) -> None:
        """Run ``ResourceType.release`` for ``call.id``. Only a pool checks the caller's roles."""

    def type_names(self) -> list[str]:
        """Return the names of the types that have a provider."""


def accepted(call: ArmCall, operation: ResourceId) -> Response:
    """Return the response for a long-running operation, which the client polls at ``operation``."""
    return Response(202, None, {"Location": call.url(operation), **POLL_SOON})


def find_by_name(resources: Iterable[Document], name: str) -> Document | None:
    return next((item for item in resources if item["name"].lower() == name.lower()), None)


def not_found(target: ResourceId, code: str = "ResourceNotFound") -> ApiError:
    place = f" in the resource group '{target.group}'" if target.group else ""
    return ApiError(404, code, f"The resource '{target.type}/{target.name}' was not found{place}.")


def group_not_found(target: ResourceId) -> ApiError:
    return ApiError(404, "ResourceGroupNotFound", f"Resource group '{target.group}' could not be found.")
