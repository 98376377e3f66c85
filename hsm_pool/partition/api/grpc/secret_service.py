"""gRPC adapter for :mod:`hsm_pool.partition.services.vaults.secrets`."""

from __future__ import annotations

from typing import TypeVar

from google.protobuf.message import Message

from hsm_pool.partition.api.grpc import convert
from hsm_pool.partition.api.grpc.contract_errors import contract_errors
from hsm_pool.partition.core.commands import DeletedKeyReply, Reply, VersionReply
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.admin.backups import Backups
from hsm_pool.partition.services.keys.key_creation import NewVersion
from hsm_pool.partition.services.keys.keys import KeyChange, Keys
from hsm_pool.partition.services.pipeline import values
from hsm_pool.partition.services.pipeline.call import Call, KeyReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.vaults.secrets import Secrets
from mhsm.secrets.v1 import secrets_pb2

R = TypeVar("R", bound=Message)


@contract_errors
class SecretService:
    """Operations on the secrets in a vault."""

    def __init__(self, secrets: Secrets, keys: Keys, backups: Backups) -> None:
        self._secrets = secrets
        self._keys = keys
        self._backups = backups

    def SetSecret(self, request: secrets_pb2.SetSecretRequest, call: Call) -> secrets_pb2.SetSecretResponse:
        attributes = request.attributes
        new = NewVersion(
            _secret(call, request.name, version_allowed=False),
            enabled=attributes.enabled if attributes.HasField("enabled") else True,
            not_before_ms=convert.time_ms(attributes, "not_before") or 0,
            expires_ms=convert.time_ms(attributes, "expires") or 0,
            tags=values.tags(request.tags, ObjectKind.SECRET),
            content_type=values.content_type(request.content_type),
        )
        mutation = _mutation(call, request, secrets_pb2.SetSecretResponse)
        return self._secrets.set(call, new, request.value, mutation)

    def GetSecret(self, request: secrets_pb2.GetSecretRequest, call: Call) -> secrets_pb2.GetSecretResponse:
        found, value = self._secrets.get(call, _secret(call, request.name))
        return secrets_pb2.GetSecretResponse(secret=_message(found), value=value.reveal())

    def ListSecrets(
        self, request: secrets_pb2.ListSecretsRequest, call: Call
    ) -> secrets_pb2.ListSecretsResponse:
        call.vault = convert.vault_field(request.vault)
        after = convert.page_position(request.page_token)
        page = self._keys.list_keys(call, request.page_size, after, ObjectKind.SECRET)
        return secrets_pb2.ListSecretsResponse(
            secrets=map(_message, page.items), next_page_token=convert.page_token(page.last)
        )

    def ListSecretVersions(
        self, request: secrets_pb2.ListSecretVersionsRequest, call: Call
    ) -> secrets_pb2.ListSecretVersionsResponse:
        secret = _secret(call, request.name, version_allowed=False)
        after = convert.page_position(request.page_token)
        page = self._keys.list_versions(call, secret, request.page_size, after)
        return secrets_pb2.ListSecretVersionsResponse(
            secrets=map(_message, page.items), next_page_token=convert.page_token(page.last)
        )

    def UpdateSecret(
        self, request: secrets_pb2.UpdateSecretRequest, call: Call
    ) -> secrets_pb2.UpdateSecretResponse:
        attributes = request.attributes
        sets_content_type = request.content_type or request.replace_content_type
        change = KeyChange(
            enabled=attributes.enabled if attributes.HasField("enabled") else None,
            not_before_ms=convert.time_ms(attributes, "not_before"),
            expires_ms=convert.time_ms(attributes, "expires"),
            tags=convert.updated_tags(
                request.tags, replace_tags=request.replace_tags, kind=ObjectKind.SECRET
            ),
            content_type=values.content_type(request.content_type) if sets_content_type else None,
        )
        mutation = _mutation(call, request, secrets_pb2.UpdateSecretResponse)
        return self._keys.update(call, _secret(call, request.name), change, mutation)

    def DeleteSecret(
        self, request: secrets_pb2.DeleteSecretRequest, call: Call
    ) -> secrets_pb2.DeleteSecretResponse:
        secret = _secret(call, request.name, version_allowed=False)
        return self._keys.delete(call, secret, _mutation(call, request, secrets_pb2.DeleteSecretResponse))

    def GetDeletedSecret(
        self, request: secrets_pb2.GetDeletedSecretRequest, call: Call
    ) -> secrets_pb2.GetDeletedSecretResponse:
        found = self._keys.get_deleted(call, _secret(call, request.name, version_allowed=False))
        return secrets_pb2.GetDeletedSecretResponse(deleted_secret=_deleted(found))

    def ListDeletedSecrets(
        self, request: secrets_pb2.ListDeletedSecretsRequest, call: Call
    ) -> secrets_pb2.ListDeletedSecretsResponse:
        call.vault = convert.vault_field(request.vault)
        after = convert.page_position(request.page_token)
        page = self._keys.list_deleted(call, request.page_size, after, ObjectKind.SECRET)
        return secrets_pb2.ListDeletedSecretsResponse(
            deleted_secrets=map(_deleted, page.items), next_page_token=convert.page_token(page.last)
        )

    def RecoverDeletedSecret(
        self, request: secrets_pb2.RecoverDeletedSecretRequest, call: Call
    ) -> secrets_pb2.RecoverDeletedSecretResponse:
        secret = _secret(call, request.name, version_allowed=False)
        mutation = _mutation(call, request, secrets_pb2.RecoverDeletedSecretResponse)
        return self._keys.recover(call, secret, mutation)

    def PurgeDeletedSecret(
        self, request: secrets_pb2.PurgeDeletedSecretRequest, call: Call
    ) -> secrets_pb2.PurgeDeletedSecretResponse:
        secret = _secret(call, request.name, version_allowed=False)
        mutation = _mutation(call, request, secrets_pb2.PurgeDeletedSecretResponse)
        return self._keys.purge(call, secret, mutation)

    def BackupSecret(
        self, request: secrets_pb2.BackupSecretRequest, call: Call
    ) -> secrets_pb2.BackupSecretResponse:
        secret = _secret(call, request.name, version_allowed=False)
        return secrets_pb2.BackupSecretResponse(backup=self._backups.backup_key(call, secret))

    def RestoreSecret(
        self, request: secrets_pb2.RestoreSecretRequest, call: Call
    ) -> secrets_pb2.RestoreSecretResponse:
        call.vault = convert.vault_field(request.vault)
        mutation = _mutation(call, request, secrets_pb2.RestoreSecretResponse)
        return self._keys.restore(call, request.backup, mutation, ObjectKind.SECRET)


def _secret(call: Call, name: str, *, version_allowed: bool = True) -> KeyReference:
    return convert.in_vault(call, name, ObjectKind.SECRET, version_allowed=version_allowed)


def _mutation(call: Call, request: Message, response: type[R]) -> Request[R]:
    """Wrap a gRPC request that changes a secret, so that the secret service can commit it idempotently.

    ``response`` is the type of the response message, which is empty or holds a secret or a deleted secret.
    """

    def render(reply: Reply) -> R:
        fields: dict[str, Message] = {}
        match reply:
            case VersionReply():
                fields["secret"] = _message(reply)
            case DeletedKeyReply():
                fields["deleted_secret"] = _deleted(reply)
        return response(**fields)

    return convert.mutation(call, request, response, render)


def _message(found: VersionReply | DeletedKeyReply) -> secrets_pb2.Secret:
    version = found.version
    attributes = secrets_pb2.SecretAttributes(
        enabled=version.enabled,
        created=convert.timestamp(version.created_ms),
        updated=convert.timestamp(version.updated_ms),
        recoverable_days=found.retention.recoverable_days,
    )
    if version.not_before_ms:
        attributes.not_before.CopyFrom(convert.timestamp(version.not_before_ms))
    if version.expires_ms:
        attributes.expires.CopyFrom(convert.timestamp(version.expires_ms))
    vault, name = version.object_id.vault, version.object_id.name
    return secrets_pb2.Secret(
        name=f"vaults/{vault}/secrets/{name}/versions/{version.version_id}",
        content_type=version.secret.content_type,
        attributes=attributes,
        tags=version.tags,
        managed=found.managed,
    )


def _deleted(found: DeletedKeyReply) -> secrets_pb2.DeletedSecret:
    return secrets_pb2.DeletedSecret(
        secret=_message(found),
        deleted_time=convert.timestamp(found.key.deleted_time_ms),
        scheduled_purge_time=convert.timestamp(found.key.scheduled_purge_time_ms),
    )
