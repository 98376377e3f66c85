"""Classifies a request to the Blob Storage REST API."""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote

from hsm_pool.cloud.messages import Request

_SERVICE: Final = "Microsoft.Storage/storageAccounts/blobServices"
READ_BLOB: Final = f"{_SERVICE}/containers/blobs/read"
_VERBS: Final = {"GET": "read", "HEAD": "read", "DELETE": "delete"}
_WITHOUT_KEY: Final = {
    "GET": {"blocklist", "pagelist", "tags"},
    "PUT": {"lease", "properties", "snapshot", "tags", "undelete"},
}
"""The values of ``comp`` with which an operation on a blob neither reads nor writes encrypted data."""


def container_and_blob(target: str) -> tuple[str, str]:
    """Split a request target as Azurite does, which decodes it first."""
    container, _, blob = unquote(target.partition("?")[0]).removeprefix("/").partition("/")
    return container, blob


def needs_key(request: Request) -> bool:
    """Return whether the operation fails while the account's customer-managed key is unavailable."""
    container, blob = container_and_blob(request.target)
    comp = request.query.get("comp", "")
    if not blob:
        return bool(container) and comp == "list" and "metadata" in request.query.get("include", "").lower()
    if comp == "snapshot" and any(name.startswith("x-ms-meta-") for name in request.headers):
        return True
    return request.method != "DELETE" and comp not in _WITHOUT_KEY.get(request.method, ())


def action(request: Request) -> str:
    """Return the action or data action that a caller with a token needs."""
    container, blob = container_and_blob(request.target)
    comp, verb = request.query.get("comp", ""), _VERBS.get(request.method, "write")
    if comp == "blobs":
        return f"{_SERVICE}/containers/blobs/filter/action"
    if blob or (container and comp == "list"):
        return f"{_SERVICE}/containers/blobs/{'tags/' if comp == 'tags' else ''}{verb}"
    return f"{_SERVICE}/containers/{verb}" if container or comp == "list" else f"{_SERVICE}/{verb}"


def is_data_action(name: str) -> bool:
    """Return whether a role grants an action through ``dataActions`` rather than ``actions``."""
    return name.startswith(f"{_SERVICE}/containers/blobs/")
