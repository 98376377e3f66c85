"""Connects the blob server to Resource Manager's storage accounts, and starts it when it is first needed."""

from __future__ import annotations

import hashlib
import threading
from functools import partial
from pathlib import Path

from hsm_pool.cloud.blobs.access import Access, Account
from hsm_pool.cloud.blobs.server import BlobServer
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.resets import Resets
from hsm_pool.cloud.resource_manager.compat import Compatibility
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.providers import blob_containers
from hsm_pool.cloud.resource_manager.providers.storage_accounts import TYPE, StorageAccounts
from hsm_pool.cloud.tenant.principals import Caller, Principals
from hsm_pool.common.azure import azure_hosts
from hsm_pool.common.azure.arm_json import folded
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY, ResourceId
from hsm_pool.common.json_fields import JsonFields


class BlobEndpoints:
    """The blob endpoints of all storage accounts. Thread-safe. ``directory`` is the cloud process's."""

    def __init__(
        self,
        directory: Path,
        accounts: StorageAccounts,
        documents: DocumentStore,
        resets: Resets,
        *,
        principals: Principals,
        first_pool: FirstPool,
        compat: Compatibility,
    ) -> None:
        self._directory = directory
        self._accounts = accounts
        self._documents = documents
        self._resets = resets
        self._principals = principals
        self._first_pool = first_pool
        self._access = Access(self, principals, self._grants, compat)
        self._lock = threading.Lock()
        self._server: BlobServer | None = None

    def locate(self, name: str) -> Response:
        """Respond to the request of :mod:`lookup`."""
        if self.find(name) is None:
            raise ApiError(404, "ResourceNotFound", "The storage account does not exist.")
        return Response(200, {"port": self.port()})

    def port(self) -> int:
        return self.server().port

    def server(self) -> BlobServer:
        with self._lock:
            if self._server is None:
                self._server = BlobServer(self._directory, self._access)
            return self._server

    def ports(self) -> list[int]:
        """Return the ports of this server and of Azurite."""
        return [self._server.port, *self._server.emulators.ports()] if self._server else []

    def close(self) -> None:
        with self._lock:
            if self._server:
                self._server.close()

    def find(self, name: str) -> Account | None:
        return self._resets.read(partial(self._find, name))

    def data_ids(self) -> set[str]:
        accounts = (self._find(stored["name"]) for stored in self._documents.below(SUBSCRIPTION_KEY, TYPE))
        return {account.data_id for account in accounts if account}

    def key_error(self, name: str) -> str | None:
        """Return Azure's error code if the account's customer-managed key is unavailable."""
        account = self._accounts.account(name)
        return self._accounts.key_error(account) if account else None

    def containers(self, account: Account) -> tuple[set[str], set[str]]:
        with self._documents.transaction():
            return blob_containers.existing_and_deleted(self._documents, self._current_id(account))

    def finish_deletion(self, account: Account, container: str) -> None:
        with self._documents.transaction():
            blob_containers.finish_deletion(self._documents, self._current_id(account), container)

    def record_container(self, account: Account, container: str, *, exists: bool) -> None:
        with self._documents.transaction():
            blob_containers.record(self._documents, self._current_id(account), container, exists=exists)

    def _current_id(self, account: Account) -> ResourceId:
        current = self._accounts.account(account.name)
        if current is None or self._data_id(current.instance_id) != account.data_id:
            raise ApiError(404, "ResourceNotFound", "The account was deleted or reset during the request.")
        return current.id

    def _data_id(self, instance_id: str) -> str:
        return hashlib.sha256(f"{instance_id}/{self._documents.reset_id()}".encode()).hexdigest()[:32]

    def _find(self, name: str) -> Account | None:
        account = self._accounts.account(name)
        if account is None:
            return None
        data_id = self._data_id(account.instance_id)
        properties = folded(JsonFields({"properties": account.properties}), "properties").value
        allows_shared_key = str(properties.get("allowsharedkeyaccess")).lower() != "false"
        return Account(name, account.id.key, data_id, account.keys, allows_shared_key)

    def _grants(self, caller: Caller) -> list[Document]:
        """Ask with a new token, because the pool would report the audience of the caller's own."""
        principals = self._principals
        named = principals.named(caller.name) if caller.is_named else None
        principal = named or principals.directory.by_object_id(caller.object_id)
        if principal is None:
            return []
        token = principals.access_token(principal, f"https://{azure_hosts.RESOURCE_MANAGER}/").value
        return self._first_pool.grants(Request("GET", "", {"authorization": f"Bearer {token}"}))
