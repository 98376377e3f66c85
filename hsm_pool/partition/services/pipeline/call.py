"""The context of one call: its caller, method, deadline and audit record."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from hsm_pool.errors import Unauthenticated
from hsm_pool.partition.audit.record import CheckedAccess, Operation
from hsm_pool.partition.core.access import resource_scopes
from hsm_pool.partition.core.access.azure_rbac import Management
from hsm_pool.partition.core.access.roles import (
    ACTION_OF_OPERATION,
    WHOLE_POOL,
    Access,
    Action,
    object_scope,
    vault_scope,
)
from hsm_pool.partition.core.model import KeyOperation
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.services.pipeline import operations, values
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.operations import Rule
from hsm_pool.partition.store.committer import Requester


class ObjectReference(NamedTuple):
    """A reference to a key, secret or certificate version, as the caller named it. Case is ignored."""

    object_id: ObjectId
    version_id: str = ""
    """Empty for the latest version."""


@dataclass(slots=True, eq=False)
class Call:
    """The request context. The API layer creates it and passes it explicitly to every operation."""

    identity: Caller
    rule: Rule
    record: Operation
    """The call's audit record. Operations add their target to it, using only validated values."""
    deadline: Deadline
    vault: str = field(default="", kw_only=True)
    """The target vault; "" for the Managed HSM, or until the request has been parsed."""
    management: Management | None = field(default=None, kw_only=True)
    """What a Resource Manager request needs. Every ``Access`` of the call then asks for this."""
    delay_response: Callable[[], None] | None = field(default=None, kw_only=True)
    """Set by an injected fault. The pipeline calls it after the handler has returned or raised."""

    @property
    def caller(self) -> Caller:
        """The authenticated caller, after checking that its token is still valid.

        Raises:
            Unauthenticated: The token has expired since the call began, such as during a long stream.
        """
        expires_at = self.identity.expires_at
        if expires_at is not None and expires_at <= time.time():
            raise Unauthenticated("the token has expired")
        return self.identity

    @property
    def origin(self) -> tuple[str, bool, bool] | None:
        """What a vault's network rules decide on. The cache key of an authorization must include it."""
        caller = self.identity
        return (self._address, caller.private_network, caller.trusted_service) if self.vault else None

    @property
    def _address(self) -> str:
        return self.identity.public_address or self.record.address

    def access(self, scope: str = WHOLE_POOL) -> Access:
        """Return the RBAC permission that this call needs at ``scope``.

        This method does not check that the caller has the permission. The operation that uses it must do so.
        The permission is added to the audit record, so an operation that caches its decision must restore
        ``record.checked`` on a cache hit.
        """
        (action,) = self.rule.actions
        return self._access(action, scope)

    def _access(self, action: Action, scope: str) -> Access:
        principals, time_ms = self.caller.principals, wall_time_ms()
        vault, primary_only = self.vault or self.record.vault, None
        if self.management:  # only the vault that the caller is authorized for, so that no other is revealed
            vault = resource_scopes.vault_in(self.management.resource)
        if vault and self.rule.method in operations.PRIMARY_ONLY:
            primary_only = vault, self.rule.audit_name
        if self.management:
            self.record.management_action = self.management.action
            return Access(
                principals,
                operations.to_manage(action),
                management=self.management,
                time_ms=time_ms,
                primary_only=primary_only,
            )
        if not self.vault:
            self._audit_check(action, scope)
            return Access(
                principals,
                action,
                scope,
                time_ms=time_ms,
                primary_only=primary_only,
                alternatives=self.rule.alternatives,
            )
        action = operations.in_vault(self.rule.method, action)
        scope = vault_scope(self.vault) if scope == WHOLE_POOL else scope
        self._audit_check(action, scope)
        address, private = self._address, self.identity.private_network
        return Access(
            principals,
            action,
            scope,
            address,
            self.rule.traits.lists,
            time_ms=time_ms,
            private_network=private,
            trusted_service=self.identity.trusted_service,
            primary_only=primary_only,
            alternatives=self.rule.alternatives,
        )

    def _audit_check(self, action: Action, scope: str) -> None:
        record = self.record
        record.addressed_vault = self.vault
        if scope not in record.checked.scopes:
            record.checked = CheckedAccess((action.full_name,), (*record.checked.scopes, scope))

    def requester(self) -> Requester:
        """Return the permission that this call needs on the whole pool, together with its audit record."""
        return Requester(self.access(), self.record)

    def access_to_object(self, target: ObjectReference, operation: KeyOperation | None = None) -> Access:
        """Return the RBAC permission that this call needs on a key, secret or certificate.

        For a message on a stream, pass ``operation``: each message can request a different key operation, so
        the stream's method does not determine the permission.
        """
        scope = object_scope(target.object_id)
        if operation is None:
            return self.access(scope)
        return self._access(ACTION_OF_OPERATION[operation], scope)

    def select_object(
        self, name: str, version_id: str = "", field: str = "name", kind: ObjectKind = ObjectKind.KEY
    ) -> ObjectReference:
        """Validate the object name and version in a request, and add them to the audit record.

        An empty ``version_id`` selects the latest. ``field`` is the request field to name in an error.
        """
        target = _reference(name, version_id, field, self.vault, kind)
        self.record.object_id, self.record.key_version = target
        return target


def wall_time_ms() -> int:
    """Return the real time by which delayed role assignments are both stamped and checked."""
    return time.time_ns() // 1_000_000


@lru_cache(maxsize=4_096)
def _reference(name: str, version_id: str, field: str, vault: str, kind: ObjectKind) -> ObjectReference:
    # An error reports only one problem, and the version takes precedence.
    checked = values.version_id(version_id, field) if version_id else ""
    return ObjectReference(ObjectId(vault, kind, values.object_name(name, field)), checked)
