"""The blob containers of storage accounts.

Resource Manager only stores which containers exist and which were deleted, so it does not need Azurite. The
blob server applies both before it forwards a request, and reports the changes that its own clients make.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager import encrypted
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType
from hsm_pool.common.azure import compat_rules
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.Storage/storageAccounts/blobServices/containers"
_DELETION: Final = "container-deletion"
"""The kind of document that is stored below an account until Azurite has deleted a container's blobs."""
_NAME: Final = re.compile(r"(?!.*--)[a-z0-9][a-z0-9-]{1,61}[a-z0-9]|\$(root|web|logs|blobchangefeed)")
_NOT_ENFORCED: Final[encrypted.Restrictions] = {
    "publicAccess": ("none",),
    "denyEncryptionScopeOverride": ("false",),
    "immutableStorageWithVersioning.enabled": ("false",),
}


class BlobContainers:
    """Handles Resource Manager's requests for containers. Thread-safe."""

    def __init__(self, resources: encrypted.EncryptedResources) -> None:
        self._resources = resources

    def types(self) -> Sequence[ResourceType]:
        return [replace(self._resources.recorded(TYPE, _build, _NOT_ENFORCED), delete=self._delete)]

    def _delete(self, call: ArmCall) -> Response:
        documents, account = self._resources.documents, call.id.parent.parent
        with documents.transaction():
            existed = documents.get(call.id.key) is not None
            documents.delete(call.id.key)
            # A container that release 1.0 created through the blob endpoint has no document.
            if documents.get(account.key) and call.id.key == _container_id(account, call.id.name).key:
                documents.put(_deletion_key(account, call.id.name), _DELETION, {"id": str(call.id)})
        return Response(200 if existed else 204)


def existing_and_deleted(documents: DocumentStore, account: ResourceId) -> tuple[set[str], set[str]]:
    """Return container names. A container that was deleted and created again is in both sets."""

    def names(scope: ResourceId, kind: str) -> set[str]:
        keys = documents.keys_by_age(scope.key, kind)
        return set(filter(_NAME.fullmatch, (key.rpartition("/")[2] for key in keys)))

    with documents.transaction():
        return names(account.child("blobServices", "default"), TYPE), names(account, _DELETION)


def finish_deletion(documents: DocumentStore, account: ResourceId, name: str) -> None:
    documents.delete(_deletion_key(account, name))


def record(documents: DocumentStore, account: ResourceId, name: str, *, exists: bool) -> None:
    """Store that a container was created or deleted through the blob endpoint."""
    if not _NAME.fullmatch(name):
        return
    target = _container_id(account, name)
    if not exists:
        documents.delete(target.key)
    elif documents.get(target.key) is None:
        documents.put(target.key, TYPE, {"id": str(target), "name": name, "type": TYPE, "properties": {}})


def _build(call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
    name = call.id.name
    if stored is None and not (_NAME.fullmatch(name) and call.id.parent.name.lower() == "default"):
        path = f"{call.id.parent.name}/{name}"
        error = ApiError(400, "ContainerOperationFailure", f"{path} is not a valid container name.")
        call.report(compat_rules.STORAGE_CONTAINER_NAME, f"named a blob container {path}", error)
    return encrypted.record(body)


def _container_id(account: ResourceId, name: str) -> ResourceId:
    return account.child("blobServices", "default").child("containers", name)


def _deletion_key(account: ResourceId, name: str) -> str:
    """The empty segment keeps the key distinct from every resource id."""
    return f"{account.key}//{_DELETION}/{name.lower()}"
