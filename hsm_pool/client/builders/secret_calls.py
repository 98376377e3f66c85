"""Builds SecretService calls. A secret is named vaults/{vault}/secrets/{secret}."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, TypeVar

from hsm_pool.client import stubs
from hsm_pool.client.calls import Call, Kind
from hsm_pool.client.declarations import client_method, paged_method
from hsm_pool.client.messages import message, named_fields, request_id_or_new
from mhsm.secrets.v1 import secrets_pb2

T = TypeVar("T")

ARGUMENTS = {
    "content_type": 'A description of the value\'s format, such as "text/plain".',
    "enabled": "Whether the version is enabled. A new version is enabled by default.",
    "expires": "The expiry time. A naive datetime is treated as UTC.",
    "name": "The secret: ``vaults/VAULT/secrets/NAME``.",
    "not_before": "The activation time. A naive datetime is treated as UTC.",
}
"""Descriptions of the arguments that several methods share."""


def _call(method: str, request: Any, kind: Kind, parse: Callable[[Any], T]) -> Call[T]:
    return Call(stubs.secret_service, method, request, kind, parse)


def _secret(method: str, request: Any) -> Call[secrets_pb2.Secret]:
    return _call(method, request, "mutation", lambda response: response.secret)


def _attributes(
    enabled: bool | None, not_before: datetime | None, expires: datetime | None
) -> secrets_pb2.SecretAttributes:
    return message(secrets_pb2.SecretAttributes, enabled=enabled, not_before=not_before, expires=expires)


@client_method
@named_fields
def set_secret(
    name: str,
    value: str | bytes,
    *,
    content_type: str | None = "",
    enabled: bool | None = None,
    not_before: datetime | None = None,
    expires: datetime | None = None,
    tags: Mapping[str, str] | None = None,
    request_id: str | None = None,
) -> Call[secrets_pb2.Secret]:
    """Create a secret, or add a new version to it.

    Args:
        value: The secret's value. A string is encoded as UTF-8.
    """
    request = message(
        secrets_pb2.SetSecretRequest,
        name=name,
        value=value.encode() if isinstance(value, str) else value,
        content_type=content_type,
        attributes=_attributes(enabled, not_before, expires),
        tags=tags,
        request_id=request_id_or_new(request_id),
    )
    return _secret("SetSecret", request)


@client_method
def get_secret(name: str) -> Call[secrets_pb2.GetSecretResponse]:
    """Get a secret with its value. If ``name`` does not specify a version, get the newest one."""
    request = message(secrets_pb2.GetSecretRequest, name=name)
    return _call("GetSecret", request, "read", lambda response: response)


@paged_method("secrets", secrets_pb2.Secret)
def list_secrets(
    vault: str, page_size: int = 0, page_token: str = ""
) -> Call[secrets_pb2.ListSecretsResponse]:
    """Yield the newest version of each secret in a vault, sorted by name, without values."""
    request = message(secrets_pb2.ListSecretsRequest, vault=vault, page_size=page_size, page_token=page_token)
    return _call("ListSecrets", request, "read", lambda response: response)


@paged_method("secrets", secrets_pb2.Secret)
def list_secret_versions(
    name: str, page_size: int = 0, page_token: str = ""
) -> Call[secrets_pb2.ListSecretVersionsResponse]:
    """Yield all versions of a secret, oldest first, without values."""
    request = message(
        secrets_pb2.ListSecretVersionsRequest, name=name, page_size=page_size, page_token=page_token
    )
    return _call("ListSecretVersions", request, "read", lambda response: response)


@client_method
@named_fields
def update_secret(
    name: str,
    *,
    content_type: str | None = None,
    enabled: bool | None = None,
    not_before: datetime | None = None,
    expires: datetime | None = None,
    tags: Mapping[str, str] | None = None,
    request_id: str | None = None,
) -> Call[secrets_pb2.Secret]:
    """Update a secret version. Omitted properties are unchanged."""
    request = message(
        secrets_pb2.UpdateSecretRequest,
        name=name,
        attributes=_attributes(enabled, not_before, expires),
        replace_content_type=content_type is not None,
        content_type=content_type or "",
        replace_tags=tags is not None,
        tags=tags or {},
        request_id=request_id_or_new(request_id),
    )
    return _secret("UpdateSecret", request)


@client_method
def delete_secret(name: str, request_id: str | None = None) -> Call[secrets_pb2.DeletedSecret]:
    """Soft-delete a secret."""
    request = message(secrets_pb2.DeleteSecretRequest, name=name, request_id=request_id_or_new(request_id))
    return _call("DeleteSecret", request, "mutation", lambda response: response.deleted_secret)


@client_method
def get_deleted_secret(name: str) -> Call[secrets_pb2.DeletedSecret]:
    """Read a soft-deleted secret, without its value."""
    request = message(secrets_pb2.GetDeletedSecretRequest, name=name)
    return _call("GetDeletedSecret", request, "read", lambda response: response.deleted_secret)


@paged_method("deleted_secrets", secrets_pb2.DeletedSecret)
def list_deleted_secrets(
    vault: str, page_size: int = 0, page_token: str = ""
) -> Call[secrets_pb2.ListDeletedSecretsResponse]:
    """Yield the soft-deleted secrets in a vault, sorted by name."""
    request = message(
        secrets_pb2.ListDeletedSecretsRequest, vault=vault, page_size=page_size, page_token=page_token
    )
    return _call("ListDeletedSecrets", request, "read", lambda response: response)


@client_method
def recover_deleted_secret(name: str, request_id: str | None = None) -> Call[secrets_pb2.Secret]:
    """Recover a soft-deleted secret."""
    request = message(
        secrets_pb2.RecoverDeletedSecretRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _secret("RecoverDeletedSecret", request)


@client_method
def purge_deleted_secret(name: str, request_id: str | None = None) -> Call[None]:
    """Permanently delete a soft-deleted secret."""
    request = message(
        secrets_pb2.PurgeDeletedSecretRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("PurgeDeletedSecret", request, "mutation", lambda _: None)


@client_method
def backup_secret(name: str) -> Call[bytes]:
    """Return a backup of a secret and all its versions, encrypted with a key from the security domain."""
    request = message(secrets_pb2.BackupSecretRequest, name=name)
    return _call("BackupSecret", request, "read", lambda response: response.backup)


@client_method
def restore_secret(vault: str, backup: bytes, request_id: str | None = None) -> Call[secrets_pb2.Secret]:
    """Restore a secret from a backup into ``vault``, which must not have a secret with the same name.

    The backup may have been made in a different vault.

    Args:
        backup: The result of :meth:`backup_secret`.
    """
    request = message(
        secrets_pb2.RestoreSecretRequest,
        vault=vault,
        backup=backup,
        request_id=request_id_or_new(request_id),
    )
    return _secret("RestoreSecret", request)
