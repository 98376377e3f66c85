"""Derives from an audit log which keys and secrets a pool must have (guarantee G1, durability).

A write's audit record is part of its transaction, so the log shows what a program wrote, whichever client it
used. It has no values or attributes: only the state of an object and its versions can be compared.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final, Literal

from hsm_pool.common.audit.audit_record import AuditRecord

__all__ = ["Committed", "Written"]

State = Literal["active", "deleted", "absent"]

_OBJECTS_MAX: Final = 5_000
_STATE_AFTER: Final[Mapping[str, State]] = {
    **dict.fromkeys(("KeyCreate", "KeyImport", "KeyRotate", "KeyRecover", "KeyRestore"), "active"),
    **dict.fromkeys(("SecretSet", "SecretRecover", "SecretRestore"), "active"),
    **dict.fromkeys(("KeyDelete", "SecretDelete"), "deleted"),
    **dict.fromkeys(("KeyPurge", "SecretPurge"), "absent"),
}
_UPDATES: Final = frozenset({"KeyUpdate", "KeyRotationPolicySet", "SecretUpdate"})
_REPLACE_EVERYTHING: Final = frozenset({"Reset", "CommitRestore", "RestoreKeyFromPart"})


@dataclass(frozen=True, slots=True, eq=False)
class Written:
    """The state in which committed writes left an object, and the versions that they added."""

    state: State
    versions: frozenset[str]

    def difference(self, state: State, versions: Collection[str]) -> str:
        """Describe how an object that a partition returned differs, or return "" if it does not."""
        if (self.state, state) == ("deleted", "absent"):  # its retention may have ended
            return ""
        if state != self.state:
            return f"acknowledged as {self.state}, found {state}"
        missing = self.versions.difference(versions)
        if state == "active" and missing:
            return f"acknowledged version {min(missing)} is missing"
        return ""


class Committed:
    """Follows the writes in one partition's audit log.

    Args:
        sequence: A transaction that the log must begin at or before.
        assignments: The names of role assignments whose removal is of interest.
    """

    def __init__(self, sequence: int, assignments: Collection[str]) -> None:
        self.sequence = sequence - 1
        """The last transaction that was read."""
        self.has_gap = False
        self.objects: dict[str, Written] = {}
        """The most recently written objects, by their names in the log."""
        self.not_compared: set[str] = set()
        """The clients' operations whose effect is not reflected in ``objects``."""
        self.deleted: set[str] = set()
        """The ``assignments`` that a request deleted."""
        self.replaced: set[str] = set()
        """The ``assignments`` that were created before a reset or a restore."""
        self._assignments = assignments
        self._created: set[str] = set()

    def add(self, record: AuditRecord) -> None:
        """Apply the log's next record."""
        if not record.is_replicated:
            return
        operation = record.operation
        properties = record.properties
        self.has_gap |= properties["sequence"] > self.sequence + 1
        self.sequence = max(self.sequence, properties["sequence"])
        name = record.object_id.lower()
        assignment = properties.get("roleAssignment", "")
        if operation in _STATE_AFTER:
            self._set_state(name, _STATE_AFTER[operation], record.version)
            return
        if operation in _REPLACE_EVERYTHING:
            self.objects.clear()
            self.replaced |= self._created
        elif operation == "VaultDelete":
            vault = f"{record.vault.lower()}/"
            self.objects = {name: item for name, item in self.objects.items() if not name.startswith(vault)}
        elif assignment in self._assignments and operation == "CreateRoleAssignment":
            self._created.add(assignment)
        elif assignment in self._assignments:
            self.deleted.add(assignment)
        elif name and operation not in _UPDATES:  # a certificate also writes the key and secret of its name
            for kind in ("/keys/", "/secrets/"):
                self.objects.pop(name.replace("/certificates/", kind), None)
        if record.principal not in {"", "client/administrator"}:
            self.not_compared.add(operation)

    def _set_state(self, name: str, state: State, version: str) -> None:
        versions: frozenset[str] = frozenset()
        earlier = self.objects.pop(name, None)
        if earlier and state != "absent":
            versions = earlier.versions
        if version and state == "active":
            versions |= {version}
        self.objects[name] = Written(state=state, versions=versions)
        if len(self.objects) > _OBJECTS_MAX:
            del self.objects[next(iter(self.objects))]
            self.not_compared.add("oldest")
