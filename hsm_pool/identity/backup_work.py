"""Runs a job that backs up to or restores from Azure Blob Storage, or a pre-check for such a job."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from azure.core.credentials import AccessToken, AzureSasCredential

from hsm_pool.client import backup_calls, backups
from hsm_pool.client.azure_blobs import BlobFolder
from hsm_pool.client.azure_environment import write_authorities
from hsm_pool.client.connection import Connection, PartitionConnection
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.identity.backup_courier import JOB_SECONDS_MAX
from hsm_pool.limits import PARTITIONS
from mhsm.enclave.v1 import enclave_pb2


class BackupWork:
    """Runs backup and restore jobs for one pool.

    Args:
        pool_id: Included in backup folder names.
        token_endpoints: The partitions' endpoints that accept bearer tokens, as host:port.
        ca_file: The CA certificate that verifies the partitions.
        directory: The token issuer's directory, where the CA bundle for blob storage is written.
        identity: Returns a storage token for the pool's managed identity, and its expiry time.
    """

    def __init__(
        self,
        pool_id: str,
        token_endpoints: Sequence[str],
        ca_file: str,
        directory: Path,
        identity: Callable[[], tuple[str, int]],
    ) -> None:
        partitions = tuple(
            PartitionConnection(index, "", "", "", "", "", "", "", {}, token_endpoint=endpoint)
            for index, endpoint in enumerate(token_endpoints)
        )
        # Only the connection fields that a client with a bearer token needs.
        self._connection = Connection(pool_id, "", False, ca_file, {}, partitions, {}, {}, 0)
        self._authorities = directory / "storage-authorities.crt"
        self._identity = _ManagedIdentity(identity)

    def do(self, request: Mapping[str, Any]) -> str:
        """Run a job and return the URL of the new backup, or "" if the job creates none.

        Raises:
            MHSMError: The pool rejects the request, or the backup location is unusable.
            OSError: Blob storage rejects the request or does not respond.
        """
        kind, folder = request["kind"], request["folder"].strip("/")
        if kind == "backup":
            folder = f"mhsm-{self._connection.pool_id}-{datetime.now(UTC):%Y%m%d%H%M%S%f}"
        url = f"{request['storage']['url'].rstrip('/')}/{folder}".rstrip("/")
        deadline = time.monotonic() + JOB_SECONDS_MAX

        def progress(*_: object) -> None:
            if time.monotonic() > deadline:
                raise OSError(f"the job timed out after {JOB_SECONDS_MAX:.0f} s")

        location = self._open(url, request["storage"])
        with Pool(self._connection, token=request["token"]) as pool:
            match kind:
                case "check_backup":
                    location.check()
                case "backup":
                    backups.take(pool, location, progress, _find_serving_partition(pool))
                    return url
                case "check_restore":
                    pool.call(backup_calls.check_restore(backups.manifest_of(location)))
                case "restore":
                    backups.restore(pool, location, progress)
                case "restore_key":
                    name = f"keys/{request['key']}"
                    backups.restore_key(pool, location, name, progress, accept_existing=True)
        return ""

    def _open(self, url: str, storage: Mapping[str, Any]) -> BlobFolder:
        write_authorities(self._authorities, Path(self._connection.client_ca_file))
        signature = storage["shared_access_signature"].removeprefix("?")
        credential = self._identity if storage["managed_identity"] else AzureSasCredential(signature)
        return BlobFolder(url, credential, str(self._authorities))


class _ManagedIdentity:
    """Adapts a token function to the Azure SDK's TokenCredential protocol."""

    def __init__(self, issue_token: Callable[[], tuple[str, int]]) -> None:
        self._issue_token = issue_token

    def get_token(self, *_: str, **__: Any) -> AccessToken:
        """Return an Azure Blob Storage access token for the pool's managed identity."""
        return AccessToken(*self._issue_token())


def _find_serving_partition(pool: Pool) -> int:
    """Return the index of the first serving partition, or 0 if none is serving.

    A job must use one partition throughout, because a backup snapshot exists only in that partition's memory.
    """
    for index in range(PARTITIONS):
        with suppress(MHSMError):
            if pool.partition_status(index).state == enclave_pb2.PARTITION_STATE_SERVING:
                return index
    return 0
