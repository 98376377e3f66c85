"""Appends lines to a blob as a trusted Azure service, which needs neither a role nor an account key."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import quote
from xml.etree import ElementTree as ET

from hsm_pool.cloud.blobs.endpoints import BlobEndpoints
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.resource_manager.providers.storage_accounts import StorageAccounts
from hsm_pool.common.azure.resource_ids import ResourceId

_RETAINED_BLOBS_MAX: Final = 48
"""For each resource. An hour adds about 1,800 blocks at most to the index, which every write saves."""
_HOURLY_BLOB: Final = re.compile(r"(.*/)y=\d{4}/m=\d\d/d=\d\d/h=\d\d/m=00/PT1H\.json")
_BLOCK_BYTES_MAX: Final = 4 * 1024 * 1024
_KEY_CHECK_SECONDS: Final = 30.0
"""Checking a customer-managed key is audited. If every write did so, logging that vault would never end."""
_NEW_BLOB: Final = {"x-ms-blob-type": "AppendBlob", "if-none-match": "*"}


class Appender:
    """Creates the container and the append blob when they are needed. Not thread-safe."""

    def __init__(self, endpoints: BlobEndpoints, accounts: StorageAccounts) -> None:
        self._endpoints, self._accounts = endpoints, accounts
        self._key_checked: dict[str, float] = {}

    def append(self, account_id: str, container: str, blob: str, lines: list[str]) -> None:
        """Append ASCII lines durably. If this raises ApiError or OSError, some may have been written."""
        target = ResourceId.parse(account_id)
        account, stored = self._endpoints.find(target.name.lower()), self._accounts.account(target.name)
        if account is None or stored is None or account.scope != target.key:
            raise ApiError(404, "ResourceNotFound", f"The storage account {target.name} does not exist.")
        if not stored.admits(trusted_service=True):
            raise ApiError(
                403, "Forbidden", f"networkAcls.bypass of {target.name} must include AzureServices."
            )
        self._check_key(account.name)
        server, path = self._endpoints.server(), quote(f"/{container}/{blob}")
        with server.emulators.use(account.data_id, account.name, account.keys) as emulator:
            server.apply_containers(Request("PUT", path), account, emulator)
            send = partial(server.send, account=account, emulator=emulator)
            count = _BLOCK_BYTES_MAX // (max(map(len, lines)) + 1)
            for start in range(0, len(lines), count):
                body = "\n".join([*lines[start : start + count], ""]).encode()
                block = Request("PUT", f"{path}?comp=appendblock", body=body)
                if (status := send(block).status) == HTTPStatus.NOT_FOUND:
                    server.record_container(account, emulator, container, exists=True)
                    server.apply_containers(block, account, emulator)
                    send(Request("PUT", path, _NEW_BLOB))
                    _delete_old_blobs(send, container, blob)
                    status = send(block).status
                if status != HTTPStatus.CREATED:
                    raise ApiError(500, "InternalError", f"Azurite returned {status} for the blob {blob}.")

    def _check_key(self, name: str) -> None:
        oldest = time.monotonic() - _KEY_CHECK_SECONDS
        self._key_checked = {account: at for account, at in self._key_checked.items() if at > oldest}
        if name not in self._key_checked:
            if code := self._endpoints.key_error(name):
                raise ApiError(403, code, f"The encryption key of {name} is unavailable ({code}).")
            self._key_checked[name] = time.monotonic()


def _delete_old_blobs(send: Callable[[Request], Response], container: str, newest: str) -> None:
    """Delete the oldest hourly blobs of the resource. A blob with a lease or a snapshot is retained."""
    match = _HOURLY_BLOB.fullmatch(newest)
    assert match
    prefix = quote(f"{match[1]}y=")
    listing = send(Request("GET", f"/{container}?restype=container&comp=list&prefix={prefix}")).xml
    names = [element.text or "" for element in ET.fromstring(listing).iter("Name")]  # noqa: S314 - Azurite's
    # Later names exist if the clock was set back. They must not displace the blob that is being written.
    older = sorted(name for name in names if _HOURLY_BLOB.fullmatch(name) and name <= newest)
    for name in older[:-_RETAINED_BLOBS_MAX]:
        send(Request("DELETE", quote(f"/{container}/{name}")))
