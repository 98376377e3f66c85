"""Builds SecretService calls. A secret is named vaults/{vault}/secrets/{secret}."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, TypeVar

from hsm_pool.client import stubs
from hsm_pool.client.calls import Call, Kind
from hsm_pool.client.messages import message, named_fields, request_id_or_new
from mhsm.secrets.v1 import secrets_pb2

T = TypeVar("T")


def _call(method: str, request: Any, kind: Kind, parse: Callable[[Any], T]) -> Call[T]:
    return Call(stubs.secret_service, method, request, kind, parse)


def _secret(method: str, request: Any) -> Call[secrets_pb2.Secret]:
    return _call(method, request, "mutation", lambda response: response.secret)


def _attributes(
    enabled: bool | None, not_before: datetime | None, expires: datetime | None
) -> secrets_pb2.SecretAttributes:
    return message(secrets_pb2.SecretAttributes, enabled=enabled, not_before=not_before, expires=expires)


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


def get_secret(name: str) -> Call[secrets_pb2.GetSecretResponse]:
    request = message(secrets_pb2.GetSecretRequest, name=name)
    return _call("GetSecret", request, "read", lambda response: response)


def list_secrets(vault: str, page_size: int, page_token: str) -> Call[secrets_pb2.ListSecretsResponse]:
    request = message(secrets_pb2.ListSecretsRequest, vault=vault, page_size=page_size, page_token=page_token)
    return _call("ListSecrets", request, "read", lambda response: response)


def list_secret_versions(
    name: str, page_size: int, page_token: str
) -> Call[secrets_pb2.ListSecretVersionsResponse]:
    request = message(
        secrets_pb2.ListSecretVersionsRequest, name=name, page_size=page_size, page_token=page_token
    )
    return _call("ListSecretVersions", request, "read", lambda response: response)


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
    """Build an UpdateSecret call; fields that are None are unchanged."""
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


def delete_secret(name: str, request_id: str | None = None) -> Call[secrets_pb2.DeletedSecret]:
    request = message(secrets_pb2.DeleteSecretRequest, name=name, request_id=request_id_or_new(request_id))
    return _call("DeleteSecret", request, "mutation", lambda response: response.deleted_secret)


def get_deleted_secret(name: str) -> Call[secrets_pb2.DeletedSecret]:
    request = message(secrets_pb2.GetDeletedSecretRequest, name=name)
    return _call("GetDeletedSecret", request, "read", lambda response: response.deleted_secret)


def list_deleted_secrets(
    vault: str, page_size: int, page_token: str
) -> Call[secrets_pb2.ListDeletedSecretsResponse]:
    request = message(
        secrets_pb2.ListDeletedSecretsRequest, vault=vault, page_size=page_size, page_token=page_token
    )
    return _call("ListDeletedSecrets", request, "read", lambda response: response)


def recover_deleted_secret(name: str, request_id: str | None = None) -> Call[secrets_pb2.Secret]:
    request = message(
        secrets_pb2.RecoverDeletedSecretRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _secret("RecoverDeletedSecret", request)


def purge_deleted_secret(name: str, request_id: str | None = None) -> Call[None]:
    request = message(
        secrets_pb2.PurgeDeletedSecretRequest, name=name, request_id=request_id_or_new(request_id)
    )
    return _call("PurgeDeletedSecret", request, "mutation", lambda _: None)


def backup_secret(name: str) -> Call[bytes]:
    request = message(secrets_pb2.BackupSecretRequest, name=name)
    return _call("BackupSecret", request, "read", lambda response: response.backup)


def restore_secret(vault: str, backup: bytes, request_id: str | None = None) -> Call[secrets_pb2.Secret]:
    request = message(
        secrets_pb2.RestoreSecretRequest,
        vault=vault,
        backup=backup,
        request_id=request_id_or_new(request_id),
    )
    return _secret("RestoreSecret", request)
