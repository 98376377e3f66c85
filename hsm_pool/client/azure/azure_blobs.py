"""Reads and writes backups in Azure Blob Storage, at the container URL that an Azure client supplies."""

from __future__ import annotations

import re
import ssl
import urllib.parse
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from hsm_pool.client.backups import MANIFEST, STARTED, UNREADABLE
from hsm_pool.client.locations import was_written
from hsm_pool.common.network import trusted_cas
from hsm_pool.common.network.addresses import is_ip_address
from hsm_pool.errors import InvalidField, KeyExists

_CONNECT_SECONDS: Final = 10
_READ_SECONDS: Final = 60
_RETRIES: Final = 2
_PAUSE_SECONDS: Final = 1
_CAUSES_MAX: Final = 32
_SEGMENTS_MAX: Final = 16
_PORTS: Final = {"http": 80, "https": 443}
_AUTHORITY: Final = re.compile(r"([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]*)?")
"""Excludes escapes and user names, with which the HTTP library could find another host in the URL."""


class BlobAddress(NamedTuple):
    account_url: str
    container: str
    folder: str
    scheme: str
    host: str
    port: int


class BlobFolder:
    """A backup location in an Azure Blob Storage container. It works without permission to list blobs.

    ``url`` is the container's URL, optionally followed by a folder. ``credential`` is a shared access
    signature or a token credential.

    Raises:
        InvalidField: The URL is not a container URL.
    """

    def __init__(self, url: str, credential: Any, ca_file: str, proxy_url: str = "") -> None:
        from azure.storage.blob import ContainerClient

        address = parse_url(url)
        self._url = url
        self._folder = address.folder
        self._written: set[str] = set()
        with _translate_errors(url):
            self._container = ContainerClient(
                address.account_url,
                address.container,
                credential,
                session=_session(ca_file),
                connection_verify=ca_file,
                proxies={"https": proxy_url} if proxy_url else None,
                permit_redirects=False,  # only the URL's own host has been checked
                connection_timeout=_CONNECT_SECONDS,
                read_timeout=_READ_SECONDS,
                retry_total=_RETRIES,
                initial_backoff=_PAUSE_SECONDS,
                increment_base=_PAUSE_SECONDS,
            )

    def check(self) -> None:
        """Check that the container exists and that the credential can read and write. Nothing is stored.

        Raises:
            InvalidField: The container does not exist.
            OSError: The storage is unreachable or rejects the credential.
        """
        from azure.core import MatchConditions
        from azure.core.exceptions import ResourceModifiedError, ResourceNotFoundError

        self._exists(MANIFEST)
        # No blob has this ETag, and the server checks the condition after the permission.
        with _translate_errors(self._url), suppress(ResourceModifiedError, ResourceNotFoundError):
            self._blob(".write-check").upload_blob(
                b"", overwrite=True, etag='"0x0"', match_condition=MatchConditions.IfNotModified
            )

    def names(self) -> set[str]:
        """Return the names of the blobs that are known to exist, without listing the container.

        The result includes the blobs that this instance wrote. It also includes the blobs with fixed names,
        if they exist: the backup's manifest, the marker of its start, and its list of unreadable versions.
        """
        return self._written | {name for name in (MANIFEST, STARTED, UNREADABLE) if self._exists(name)}

    def read(self, name: str, bytes_max: int) -> bytes:
        """Return a blob's content, or raise InvalidField if it is missing or larger than ``bytes_max``."""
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
        address = parse_url(self._url)
        url = f"{address.account_url}/{address.container}"
        message = f"there is no container at {url}; create it with az storage container create"
        return InvalidField(message, field="storageResourceUri")

    def _blob(self, name: str) -> Any:
        return self._container.get_blob_client(f"{self._folder}/{name}" if self._folder else name)


def parse_url(url: str) -> BlobAddress:
    """Split a blob container URL into the storage account's URL, the container name and the folder.

    In the URL of a storage emulator, the account name is the first path segment, not part of the host name.
    """
    try:
        parts = urllib.parse.urlsplit(url)
        host, port = parts.hostname or "", parts.port or _PORTS[parts.scheme]
    except (ValueError, KeyError):
        raise _invalid_url("with the scheme https or http, and a valid host and port") from None
    segments = [part for part in urllib.parse.unquote(parts.path).split("/") if part]
    in_path = 1 if host == "localhost" or is_ip_address(host) else 0
    if parts.query:
        raise _invalid_url("without a query: pass the SAS in token instead")
    if parts.fragment:
        raise _invalid_url("without a fragment")
    if not _AUTHORITY.fullmatch(parts.netloc):
        raise _invalid_url("with a valid host and no user name")
    if not in_path < len(segments) <= _SEGMENTS_MAX:
        raise _invalid_url(f"whose path names a container and has at most {_SEGMENTS_MAX} segments")
    account_url = "/".join([f"{parts.scheme}://{parts.netloc}", *segments[:in_path]])
    folder = "/".join(segments[in_path + 1 :])
    return BlobAddress(account_url, segments[in_path], folder, parts.scheme, host, port)


def _invalid_url(requirement: str) -> InvalidField:
    # The URL is not quoted, because it may contain a SAS.
    return InvalidField(
        f"storageResourceUri must be a blob container URL {requirement}", field="storageResourceUri"
    )


def _session(ca_file: str) -> Any:
    """Return an HTTP session with our own TLS context, because urllib3's depends on the version of Python."""
    import requests  # slow to import; the Azure library needs it too

    context = trusted_cas.client_context(ca_file)

    class Adapter(requests.adapters.HTTPAdapter):
        def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
            super().init_poolmanager(*arguments, **options, ssl_context=context)

        def proxy_manager_for(self, proxy: str, **options: Any) -> Any:
            return super().proxy_manager_for(proxy, **options, ssl_context=context)

    session = requests.Session()
    session.mount("https://", Adapter())
    return session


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
            " (a managed identity needs the role Storage Blob Data Contributor; a SAS must be valid, with "
            "the permissions crdw for a backup or rl for a restore)"
            if reason.startswith("Auth")
            else ""
        )
        if reason == "AzuriteNotInstalled":
            hint = " (install Node.js, and run mhsm setup --azurite)"
        elif reason == "NoAuthenticationInformation":
            hint = " (the SAS must have a sig parameter; create one with az storage container generate-sas)"
        return f"the request was rejected: {reason}{hint}"
    if status := getattr(error, "status_code", None):
        return f"the response has the status {status}"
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
