"""Reads and writes backups in Azure Blob Storage, at the container URL that an Azure client supplies."""

from __future__ import annotations

import ipaddress
import ssl
import urllib.parse
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from hsm_pool.client.backups import MANIFEST, STARTED
from hsm_pool.client.locations import was_written
from hsm_pool.errors import InvalidField, KeyExists

_CONNECT_SECONDS: Final = 10
_READ_SECONDS: Final = 60
_RETRIES: Final = 2
_PAUSE_SECONDS: Final = 1
_CAUSES_MAX: Final = 32
_SEGMENTS_MAX: Final = 16


class _BlobAddress(NamedTuple):
    account_url: str
    container: str
    folder: str


class BlobFolder:
    """A backup location in an Azure Blob Storage container. It works without permission to list blobs.

    Args:
        url: The container's URL, optionally followed by a folder.
        credential: A shared access signature or token credential for the storage library.
        ca_file: The CA bundle that verifies the storage server.

    Raises:
        InvalidField: The URL is not a container URL.
    """

    def __init__(self, url: str, credential: Any, ca_file: str) -> None:
        from azure.storage.blob import ContainerClient

        address = _parse_url(url)
        self._url = url
        self._folder = address.folder
        self._written: set[str] = set()
        with _translate_errors(url):
            self._container = ContainerClient(
                address.account_url,
                address.container,
                credential,
                connection_verify=ca_file,
                connection_timeout=_CONNECT_SECONDS,
                read_timeout=_READ_SECONDS,
                retry_total=_RETRIES,
                initial_backoff=_PAUSE_SECONDS,
                increment_base=_PAUSE_SECONDS,
            )

    def check(self) -> None:
        """Check that the container exists and accepts the credential.

        Raises:
            InvalidField: The container does not exist.
            OSError: The storage is unreachable or rejects the credential.
        """
        self._exists(MANIFEST)

    def names(self) -> set[str]:
        """Return the names of the blobs that are known to exist, without listing the container.

        The result includes the blobs that this instance wrote. It also includes two blobs with fixed names,
        if they exist: the backup's manifest, and the marker that is written when a backup starts.
        """
        return self._written | {name for name in (MANIFEST, STARTED) if self._exists(name)}

    def read(self, name: str, bytes_max: int) -> bytes:
        """Return a blob's content.

        Raises:
            InvalidField: The blob is missing or larger than ``bytes_max``.
        """
        from azure.core.exceptions import ResourceNotFoundError

        try:
            with _translate_errors(self._url):
                content = self._blob(name).download_blob(offset=0, length=bytes_max + 1).readall()
        except ResourceNotFoundError:
            raise InvalidField(f"{name} is missing in {self._url}", field="folderToRestore") from None
        if len(content) > bytes_max:
            raise InvalidField(f"{name} exceeds the limit of {bytes_max} bytes", field="folderToRestore")
        return bytes(content)

    def write(self, name: str, content: bytes) -> None:
        """Create a new blob. An existing blob is never overwritten.

        Raises:
            KeyExists: The blob already exists with different content.
        """
        from azure.core.exceptions import ResourceExistsError, ResourceNotFoundError

        try:
            with _translate_errors(self._url):
                self._blob(name).upload_blob(content, overwrite=False)
        except ResourceExistsError:
            if not was_written(self, name, content):
                raise KeyExists(
                    f"the blob {name} already exists in {self._url} and is not overwritten"
                ) from None
        except ResourceNotFoundError:
            raise self._no_container() from None
        self._written.add(name)

    def _exists(self, name: str) -> bool:
        from azure.core.exceptions import ResourceNotFoundError

        try:
            with _translate_errors(self._url):
                self._blob(name).get_blob_properties()
        except ResourceNotFoundError as error:
            if getattr(error, "error_code", None) == "ContainerNotFound":
                raise self._no_container() from None
            return False
        return True

    def _no_container(self) -> InvalidField:
        return InvalidField(f"there is no container at {self._url}", field="storageResourceUri")

    def _blob(self, name: str) -> Any:
        return self._container.get_blob_client(f"{self._folder}/{name}" if self._folder else name)


def _parse_url(url: str) -> _BlobAddress:
    """Split a blob container URL into the storage account's URL, the container name and the folder.

    In the URL of a storage emulator, the account name is the first path segment, not part of the host name.
    """
    invalid = InvalidField("storageResourceUri must be a blob container URL", field="storageResourceUri")
    try:
        parts = urllib.parse.urlsplit(url)
        host = parts.hostname or ""
    except ValueError:
        raise invalid from None
    segments = [part for part in urllib.parse.unquote(parts.path).split("/") if part]
    in_path = 1 if _is_address(host) else 0
    if parts.scheme not in {"http", "https"} or not host or parts.username or parts.query or parts.fragment:
        raise invalid
    if not in_path < len(segments) <= _SEGMENTS_MAX:
        raise invalid
    account_url = "/".join([f"{parts.scheme}://{parts.netloc}", *segments[:in_path]])
    return _BlobAddress(account_url, segments[in_path], "/".join(segments[in_path + 1 :]))


def _is_address(host: str) -> bool:
    if host == "localhost":
        return True
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


@contextmanager
def _translate_errors(url: str) -> Iterator[None]:
    """Convert the Azure library's errors to an OSError with a one-line message.

    ResourceNotFoundError and ResourceExistsError are raised unchanged.
    """
    from azure.core.exceptions import AzureError, ResourceExistsError, ResourceNotFoundError

    try:
        yield
    except (ResourceNotFoundError, ResourceExistsError):
        raise
    except (AzureError, ValueError) as error:
        raise OSError(f"request to blob storage at {url} failed: {_cause(error)}") from None


def _cause(error: BaseException) -> str:
    """Return a short description of why a storage request failed.

    The Azure library's own message is not used, because it may contain a SAS token.
    """
    code = getattr(error, "error_code", None)
    if code:
        reason = str(getattr(code, "value", code))
        hint = (
            " (the credential may be wrong, expired, or lack read, create and write permission)"
            if "Auth" in reason
            else ""
        )
        return f"the request was rejected: {reason}{hint}"
    seen: list[BaseException] = [error]
    for found in seen:  # the list grows during iteration
        if len(seen) > _CAUSES_MAX:
            break
        if isinstance(found, ssl.SSLCertVerificationError):
            return f"its certificate is not trusted: {found.verify_message}"
        if isinstance(found, OSError) and found.strerror:
            return f"no response: {found.strerror}"
        more = [
            getattr(found, name, None) for name in ("inner_exception", "reason", "__cause__", "__context__")
        ]
        seen += [cause for cause in (*more, *getattr(found, "args", ())) if isinstance(cause, BaseException)]
    return f"no response: {type(error).__name__}"
