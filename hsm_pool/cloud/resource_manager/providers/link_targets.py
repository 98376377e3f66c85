"""Stores private endpoint connections: a vault's in the first pool, and a Managed HSM's in its resource."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Protocol
from urllib.parse import urlencode

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import ArmCall
from hsm_pool.cloud.resource_manager.providers.managed_hsms import ManagedHsms
from hsm_pool.common.azure import compat_rules, private_link
from hsm_pool.common.azure.private_link import APPROVAL, Connection
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import LimitExceeded


class LinkTarget(Protocol):
    """A resource type that private endpoints connect to. A change applies before its method returns."""

    def check(self, call: ArmCall, target: ResourceId, link: JsonFields, new: Connection) -> bool:
        """Check a request for an endpoint. Return False if the endpoint is stored, but not connected."""

    def connect(self, call: ArmCall, target: ResourceId, new: Connection) -> Document:
        """Add the connection unless its endpoint has one, and return the state of that connection."""

    def disconnect(self, call: ArmCall, target: ResourceId) -> None:
        """Remove the connection of the endpoint ``call.id``, if there is one."""

    def decide(self, call: ArmCall) -> None:
        """Apply a PUT request to the connection ``call.id``."""

    def remove(self, call: ArmCall) -> None:
        """Remove the connection ``call.id``."""


class VaultTarget:
    def __init__(self, first_pool: FirstPool) -> None:
        self._first_pool = first_pool

    def check(self, call: ArmCall, target: ResourceId, link: JsonFields, new: Connection) -> bool:
        """Reject the usual mistakes before anything is stored. The pool checks again when it connects."""
        if new.status == "Pending":
            return _groups(link) == ["vault"]
        if _groups(link) != ["vault"]:
            raise link.field_error('must be ["vault"] for a key vault', "groupIds")
        read = self._first_pool.forward(call.to(target).request)
        if read.error_code == "ResourceNotFound":
            group = call.engine.find(call.to(ResourceId(target.pairs[:2])))  # another vault may imply it
            if not group and call.assume_exists(target):
                return False
            raise ApiError(400, "InvalidPrivateLinkServiceId", f"The vault '{target}' was not found.")
        stored_id = ResourceId.parse(read.result()["id"]) if read.is_success else target
        call.permissions.require(f"{target.type}/{APPROVAL}/action", stored_id, "LinkedAuthorizationFailed")
        return True

    def connect(self, call: ArmCall, target: ResourceId, new: Connection) -> Document:
        body = {"name": new.name, "privateEndpointId": new.endpoint, "description": new.description}
        if new.status == "Approved":
            return self._first_pool.forward(call.to(target.child(APPROVAL), "POST", body).request).result()
        response = self._send_for_endpoint(call, target, "PUT", body)
        if response.error_code == "ResourceNotFound":
            return new.state()  # the vault may be in a tenant that is not simulated
        return response.result()

    def disconnect(self, call: ArmCall, target: ResourceId) -> None:
        self._send_for_endpoint(call, target, "DELETE", None).result()

    def decide(self, call: ArmCall) -> None:
        self._first_pool.forward(call.request).result()

    def remove(self, call: ArmCall) -> None:
        self._first_pool.forward(call.request).result()

    def _send_for_endpoint(
        self, call: ArmCall, vault: ResourceId, method: str, body: Mapping[str, str] | None
    ) -> Response:
        request = call.to(call.id, method, body).request
        query = urlencode({"vault": vault.name, "group": vault.group})
        return self._first_pool.forward(replace(request, target=f"{request.target}&{query}"))


class HsmTarget:
    def __init__(self, hsms: ManagedHsms) -> None:
        self._hsms = hsms

    def check(self, call: ArmCall, target: ResourceId, link: JsonFields, new: Connection) -> bool:
        """Report what Azure rejects."""
        action = f"{target.type}/{APPROVAL}/action"
        if _groups(link) != ["managedhsm"]:
            problem = "its groupIds must be managedhsm"
            error = ApiError(400, "IncorrectPrivateLinkServiceConnectionGroupId", "The group is not valid.")
        elif new.status == "Approved" and not call.permissions.allows(action, target):
            problem = f"the caller lacks {action}"
            error = call.permissions.denial(action, target, "LinkedAuthorizationFailed")
        elif call.engine.find(call.to(target)) is None:
            if call.assume_exists(target):
                return False
            problem = "the Managed HSM does not exist"
            error = ApiError(400, "InvalidPrivateLinkServiceId", f"The resource '{target}' was not found.")
        else:
            return True
        message = f"created the private endpoint {call.id.name}, which cannot reach {target.name}: {problem}"
        call.report(compat_rules.HSM_RESOURCE, message, error)
        return False

    def connect(self, _call: ArmCall, target: ResourceId, new: Connection) -> Document:
        try:
            after = self._hsms.change_connections(target, partial(private_link.with_request, new=new))
        except LimitExceeded as error:
            raise ApiError(409, "QuotaExceeded", error.message) from None
        return next(item.state() for item in after if item.is_for(ResourceId.parse(new.endpoint)))

    def disconnect(self, call: ArmCall, target: ResourceId) -> None:
        if call.engine.find(call.to(target)):
            self._hsms.change_connections(target, partial(private_link.without_endpoint, endpoint=call.id))

    def decide(self, call: ArmCall) -> None:
        body = call.body(private_link.DECISION)
        change = partial(private_link.with_decision, name=call.id.name, body=body)
        self._hsms.change_connections(call.id.parent, change)

    def remove(self, call: ArmCall) -> None:
        self._hsms.change_connections(call.id.parent, partial(private_link.without_name, name=call.id.name))


def _groups(link: JsonFields) -> list[str]:
    return [group.lower() for group in link.strings("groupIds") or ()]
