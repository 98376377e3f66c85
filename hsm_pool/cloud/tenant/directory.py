"""Stores the objects of the simulated Entra ID tenant, and finds principals by their ids.

Applications, service principals and groups are stored in Microsoft Graph's format. A managed identity is its
Resource Manager document. Principals that exist by name alone, as for ``mhsm run --as``, are not stored.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.guids import GUID

APPLICATION: Final = "application"
SERVICE_PRINCIPAL: Final = "servicePrincipal"
GROUP: Final = "group"
_FEDERATED: Final = "federatedIdentityCredential"
_MEMBERSHIP: Final = "membership"
_ISSUER: Final = "issuer"
_USER_ASSIGNED: Final = "Microsoft.ManagedIdentity/userAssignedIdentities"
_SYSTEM_ASSIGNED: Final = "Microsoft.ManagedIdentity/identities"
_SYSTEM_ASSIGNED_SUFFIX: Final = f"/providers/{_SYSTEM_ASSIGNED}/default"


@dataclass(frozen=True, slots=True)
class Principal:
    """An identity that can get tokens. It signs in with its client id, and roles name its object id."""

    object_id: str
    client_id: str
    display_name: str
    resource_id: str = ""
    """For a managed identity, its own resource id or, if it is system-assigned, that of its resource."""


class Directory:
    """The stored objects. Lookups by id ignore case. Thread-safe."""

    def __init__(self, documents: DocumentStore) -> None:
        self._documents = documents
        self.transaction = documents.transaction

    def by_object_id(self, object_id: str) -> Principal | None:
        return next(map(_principal, self._documents.find(f"principal:{object_id.lower()}")), None)

    def by_client_id(self, client_id: str) -> Principal | None:
        return next(map(_principal, self._documents.find(f"client:{client_id.lower()}")), None)

    def managed_identities(self) -> list[Principal]:
        """Return the user-assigned identities, followed by the system-assigned ones."""
        kinds = (_USER_ASSIGNED, _SYSTEM_ASSIGNED)
        return [_principal(stored) for kind in kinds for stored in self._documents.below("", kind)]

    def application(self, client_id: str) -> Document | None:
        return next(iter(self._documents.find(f"application:{client_id.lower()}")), None)

    def get(self, kind: str, object_id: str) -> Document | None:
        return self._documents.get(_key(kind, object_id)) if GUID.fullmatch(object_id) else None

    def objects(self, kind: str) -> list[Document]:
        return self._documents.below("/directory", kind)

    def put(self, kind: str, document: Document) -> None:
        aliases = []
        if kind == APPLICATION:
            aliases = [f"application:{document['appId']}"]
        elif kind == SERVICE_PRINCIPAL:
            aliases = [f"principal:{document['id']}", f"client:{document['appId']}"]
        self._documents.put(_key(kind, document["id"]), kind, document, aliases)

    def delete(self, kind: str, object_id: str) -> None:
        """Delete an object with its memberships, members and federated credentials."""
        with self.transaction():
            for group_id in self.direct_groups(object_id):
                self.remove_member(group_id, object_id)
            self._documents.delete(_key(kind, object_id))

    def members(self, group_id: str) -> list[str]:
        return [entry["member"] for entry in self._documents.below(_key(GROUP, group_id), _MEMBERSHIP)]

    def add_member(self, group_id: str, member_id: str) -> None:
        """Store a membership. Neither the group nor the member has to be stored."""
        membership = {"group": group_id.lower(), "member": member_id.lower()}
        key = f"{_key(GROUP, group_id)}/{member_id.lower()}"
        self._documents.put(key, _MEMBERSHIP, membership, [f"member:{member_id.lower()}"])

    def remove_member(self, group_id: str, member_id: str) -> None:
        self._documents.delete(f"{_key(GROUP, group_id)}/{member_id.lower()}")

    def direct_groups(self, object_id: str) -> list[str]:
        return [entry["group"] for entry in self._documents.find(f"member:{object_id.lower()}")]

    def groups(self, object_id: str) -> list[str]:
        """Return the ids of an object's groups, including those that it is in through other groups."""
        group_ids: set[str] = set()
        pending = [object_id]
        while pending:
            added = set(self.direct_groups(pending.pop())) - group_ids
            group_ids |= added
            pending += added
        return sorted(group_ids)

    def federated_credentials(self, principal: Principal) -> list[Document]:
        """Return the ``issuer``, ``subject`` and ``audiences`` of each of a principal's credentials."""
        if principal.resource_id:
            key, kind = ResourceId.parse(principal.resource_id).key, f"{_USER_ASSIGNED}/{_FEDERATED}s"
            return [stored["properties"] for stored in self._documents.below(key, kind)]
        application = self.application(principal.client_id)
        return self.application_credentials(application["id"]) if application else []

    def application_credentials(self, application_id: str) -> list[Document]:
        return self._documents.below(_key(APPLICATION, application_id), _FEDERATED)

    def put_application_credential(self, application_id: str, credential: Document) -> None:
        self._documents.put(f"{_key(APPLICATION, application_id)}/{credential['id']}", _FEDERATED, credential)

    def delete_application_credential(self, application_id: str, credential_id: str) -> None:
        self._documents.delete(f"{_key(APPLICATION, application_id)}/{credential_id}")

    def issuers(self) -> list[Document]:
        """Return the ``issuer`` and ``keys`` of each external issuer whose keys are registered."""
        return self._documents.below("/directory", _ISSUER)

    def issuer_keys(self, issuer: str) -> list[Document]:
        """Return the JSON Web Keys that are registered for an external issuer."""
        stored = self._documents.get(issuer_key(issuer))
        return stored["keys"] if stored else []

    def set_issuer_keys(self, issuer: str, keys: list[Document]) -> None:
        """Replace an issuer's keys. An empty list removes the issuer."""
        if keys:
            self._documents.put(issuer_key(issuer), _ISSUER, {"issuer": issuer, "keys": keys})
        else:
            self._documents.delete(issuer_key(issuer))


def _key(kind: str, object_id: str) -> str:
    return f"/directory/{kind}s/{object_id}".lower()


def issuer_key(issuer: str) -> str:
    return _key(_ISSUER, hashlib.sha256(issuer.encode()).hexdigest())


def _principal(document: Document) -> Principal:
    if GUID.fullmatch(document["id"]):
        return Principal(document["id"], document["appId"], document["displayName"])
    resource_id, properties = document["id"], document["properties"]
    if resource_id.lower().endswith(_SYSTEM_ASSIGNED_SUFFIX.lower()):
        resource_id = resource_id[: -len(_SYSTEM_ASSIGNED_SUFFIX)]
    name = resource_id.rpartition("/")[2]
    return Principal(properties["principalId"], properties["clientId"], name, resource_id)
