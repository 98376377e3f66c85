"""An independent model of the key lifecycle, built on dictionaries.

Written from the documented rules of Azure Key Vault and Managed HSM (key attributes, key operations,
versions, soft delete), not from hsm_pool.partition.core:

* key names are case-insensitive; a key keeps the name that it was created with;
* a key is a list of versions; create adds one; the newest is the default;
* an operation that is not among a version's key operations is rejected;
* a disabled version is rejected; one that is not yet valid or expired can only verify, decrypt and unwrap;
* a deleted key can only be listed, recovered and purged, and its name cannot be reused meanwhile;
* recovering restores every version as it was; purging leaves nothing, and frees the name;
* a deleted key is purged automatically when its retention ends; with purge protection, never earlier;
* a key with a rotation policy is rotated on demand, and automatically when its newest version is old enough:
  the new version is like the newest, is valid at once, and expires as the policy specifies;
* there are at most 100 versions per key and 5,000 keys per pool, including deleted ones;
* an exportable version is released to any caller that meets its release policy, even if it has expired; its
  policy can be replaced until it is immutable; a version that is not exportable is never released;
* every operation needs a role assignment for the caller, at pool scope or at that key, whose role has the
  data action; a custom role has the actions that it lists minus those that it excludes; an assigned role that
  was deleted allows nothing. A caller without permission gets that error and learns nothing else.

Errors are identified by their reason on the wire. A rejected request changes nothing (G8).
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

from tests.support.role_tables import ALLOWED, GUIDS

STILL_ALLOWED = {"DECRYPT", "UNWRAP_KEY", "VERIFY"}


class Refused(Exception):
    """The pool must reject the request with this reason."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@dataclass(frozen=True)
class Version:
    """The model of a key version; times are Unix milliseconds, 0 for none."""

    version_id: str
    operations: frozenset[str]
    enabled: bool = True
    not_before_ms: int = 0
    expires_ms: int = 0
    tags: dict[str, str] = field(default_factory=dict)
    release: ReleaseRule | None = None
    """The release policy; None if the version is not exportable."""


@dataclass(frozen=True)
class ReleaseRule:
    """The attested level that an environment must have, and whether this may be changed."""

    level: int
    immutable: bool = False


@dataclass(frozen=True)
class Assignment:
    """A role assignment; ``scope`` is "/", "/keys" or "/keys/{key}"."""

    principal: str
    role: str
    scope: str


@dataclass(frozen=True)
class Policy:
    """A rotation policy in milliseconds, 0 for none; at most one trigger."""

    after_ms: int = 0
    before_expiry_ms: int = 0
    lifetime_ms: int = 0


class ReferencePool:
    """The expected responses of a pool to a sequence of operations."""

    def __init__(
        self,
        keys_max: int = 5_000,
        versions_max: int = 100,
        partitions: int = 3,
        retention_ms: int = 0,
        *,
        protected: bool = False,
    ) -> None:
        self.active: dict[str, dict[str, Version]] = {}
        self.deleted: dict[str, dict[str, Version]] = {}
        self.deleted_at: dict[str, int] = {}
        self.policies: dict[str, Policy] = {}
        self.created_at: dict[str, int] = {}
        """Creation times by version ID; the caller supplies them, because the model has no clock."""
        self.retention_ms, self.protected = retention_ms, protected
        self.drained: set[int] = set()
        self.roles = {GUIDS[name]: actions for name, actions in ALLOWED.items()}
        """The data actions of each role, by its id."""
        self.assignments: dict[str, Assignment] = {}
        self._keys_max, self._versions_max, self._partitions = keys_max, versions_max, partitions

    def canonical_name(self, key: str) -> str:
        """Return the name that a key was created with, given its name in any case."""
        known = (name for name in (*self.active, *self.deleted) if name.lower() == key.lower())
        return next(known, key)

    def create(self, key: str, version: Version, *, must_not_exist: bool = False, now_ms: int = 0) -> Version:
        """Add a version, and with it the key if there is none."""
        key = self.canonical_name(key)
        policy = self.policies.get(key)
        if policy and policy.lifetime_ms and not version.expires_ms:
            version = replace(version, expires_ms=now_ms + policy.lifetime_ms)
        if key in self.deleted or (must_not_exist and key in self.active):
            raise Refused("KEY_EXISTS")
        if len(self.active.get(key, {})) == self._versions_max:
            raise Refused("LIMIT_EXCEEDED")
        if key not in self.active and len(self.active) + len(self.deleted) == self._keys_max:
            raise Refused("LIMIT_EXCEEDED")
        _check_window(version)
        self.active.setdefault(key, {})[version.version_id] = version
        self.created_at[version.version_id] = now_ms
        return version

    def find(self, key: str, version_id: str = "") -> Version:
        """Return a version of an active key, the newest when none is named."""
        versions = self.versions(key)
        if version_id and version_id not in versions:
            raise Refused("KEY_NOT_FOUND")
        return versions[version_id or list(versions)[-1]]

    def versions(self, key: str) -> dict[str, Version]:
        """Return the versions of an active key, oldest first."""
        key = self.canonical_name(key)
        if key in self.deleted:
            raise Refused("KEY_SOFT_DELETED")
        if key not in self.active:
            raise Refused("KEY_NOT_FOUND")
        return self.active[key]

    def update(self, key: str, version_id: str = "", **changes: Any) -> Version:
        """Update the given fields of a version."""
        old = self.find(key, version_id)
        version = replace(old, **changes)
        if version.release != old.release:
            if old.release is None:
                raise Refused("INVALID_FIELD")
            if old.release.immutable:
                raise Refused("RELEASE_POLICY_IMMUTABLE")
        _check_window(version)
        self.active[self.canonical_name(key)][version.version_id] = version
        return version

    def use(self, key: str, operation: str, now_ms: int, version_id: str = "") -> Version:
        """Return the version that performs the operation at ``now_ms``."""
        version = self.find(key, version_id)
        if operation not in version.operations:
            raise Refused("OPERATION_NOT_PERMITTED")
        begun = not version.not_before_ms or version.not_before_ms <= now_ms
        ended = version.expires_ms and version.expires_ms <= now_ms
        if not version.enabled or (operation not in STILL_ALLOWED and (not begun or ended)):
            raise Refused("KEY_NOT_USABLE")
        return version

    def release(self, key: str, level: int, version_id: str = "") -> Version:
        """Return the version that is released to an environment of that level, 0 for one without a token."""
        version = self.find(key, version_id)
        if version.release is None:
            raise Refused("OPERATION_NOT_PERMITTED")
        if not version.enabled:
            raise Refused("KEY_NOT_USABLE")
        if version.release.level != level:
            raise Refused("KEY_RELEASE_REFUSED")
        return version

    def set_policy(self, key: str, policy: Policy | None) -> None:
        """Set or remove a key's rotation policy."""
        self.versions(key)
        key = self.canonical_name(key)
        self.policies.pop(key, None)
        if policy:
            self.policies[key] = policy

    def rotate(self, key: str, version_id: str, now_ms: int) -> Version:
        """Add a version like the newest."""
        newest = self.find(key)
        if self.canonical_name(key) not in self.policies:
            raise Refused("ROTATION_POLICY_MISSING")
        return self.create(
            key, replace(newest, version_id=version_id, not_before_ms=0, expires_ms=0), now_ms=now_ms
        )

    def due(self, now_ms: int) -> set[str]:
        """Return the keys that are due for purge or rotation."""
        found = {key for key in self.deleted if now_ms - self.deleted_at[key] >= self.retention_ms}
        for key, policy in self.policies.items():
            versions = self.active.get(key)
            if not versions or len(versions) == self._versions_max:
                continue
            newest = list(versions.values())[-1]
            if not newest.enabled or now_ms < newest.not_before_ms:
                continue
            old = policy.after_ms and now_ms - self.created_at[newest.version_id] >= policy.after_ms
            early = policy.before_expiry_ms and newest.expires_ms
            if old or (early and newest.expires_ms - now_ms <= policy.before_expiry_ms):
                found.add(key)
        return found

    def delete(self, key: str, now_ms: int = 0) -> None:
        """Soft-delete a key with all its versions."""
        self.versions(key)
        key = self.canonical_name(key)
        self.deleted[key] = self.active.pop(key)
        self.deleted_at[key] = now_ms

    def recover(self, key: str) -> Version:
        """Bring a deleted key back as it was."""
        key = self.canonical_name(key)
        self._check_deleted(key)
        self.active[key] = self.deleted.pop(key)
        return self.find(key)

    def purge(self, key: str, now_ms: int = 0) -> None:
        """Permanently remove a deleted key."""
        key = self.canonical_name(key)
        self._check_deleted(key)
        if self.protected and now_ms - self.deleted_at[key] < self.retention_ms:
            raise Refused("PURGE_PROTECTED")
        del self.deleted[key]
        self.policies.pop(key, None)

    def drain(self, partition: int, serving: set[int]) -> None:
        """Take a partition out of service; two others must keep serving (G5)."""
        if len(serving - self.drained - {partition}) < self._partitions - 1:
            raise Refused("FLOOR_OF_TWO")
        self.drained.add(partition)

    # -- roles -------------------------------------------------------------------------------

    def permit(self, principal: str, action: str, scope: str) -> None:
        """Raise Refused unless the principal may perform the action at "/" or "/keys/{key}"."""
        for assignment in self.assignments.values():
            at = {"/", "/keys", scope.lower()}
            holds = assignment.principal == principal and assignment.scope.lower() in at
            if holds and action in self.roles.get(assignment.role, frozenset()):
                return
        raise Refused("PERMISSION_DENIED")

    def define(self, role: str, allowed: frozenset[str], excluded: frozenset[str]) -> None:
        """Create or replace a custom role; existing assignments get its new actions."""
        if role in GUIDS.values():
            raise Refused("INVALID_FIELD")
        self.roles[role] = allowed - excluded

    def undefine(self, role: str) -> None:
        """Delete a custom role; it stays assigned and allows nothing."""
        if role in GUIDS.values():
            raise Refused("INVALID_FIELD")
        if role not in self.roles:
            raise Refused("ROLE_DEFINITION_NOT_FOUND")
        del self.roles[role]

    def assign(self, name: str, assignment: Assignment) -> None:
        """Create a role assignment."""
        assignment = replace(assignment, scope=assignment.scope.lower())
        if assignment.role not in self.roles:
            raise Refused("ROLE_DEFINITION_NOT_FOUND")
        if assignment in self.assignments.values():
            raise Refused("ROLE_ASSIGNMENT_EXISTS")
        at_scope = sum(other.scope == assignment.scope for other in self.assignments.values())
        if assignment.scope.startswith("/keys/") and at_scope == 10:
            raise Refused("LIMIT_EXCEEDED")
        self.assignments[name] = assignment

    def revoke(self, name: str, scope: str) -> None:
        """Delete a role assignment. The scopes "/" and "/keys" share theirs."""
        scopes = {"/", "/keys"} if scope in {"/", "/keys"} else {scope.lower()}
        if name not in self.assignments or self.assignments[name].scope not in scopes:
            raise Refused("ROLE_ASSIGNMENT_NOT_FOUND")
        del self.assignments[name]

    def _check_deleted(self, key: str) -> None:
        if key not in self.deleted:
            raise Refused("DELETED_KEY_NOT_FOUND")


def _check_window(version: Version) -> None:
    if version.not_before_ms and version.expires_ms and version.not_before_ms >= version.expires_ms:
        raise Refused("INVALID_FIELD")
