"""gRPC adapter for :mod:`hsm_pool.partition.services.vaults.secrets`."""

from __future__ import annotations

from typing import TypeVar

from google.protobuf.message import Message

from hsm_pool.common.azure.secret_properties import PROPERTIES, SecretProperties, property_values
from hsm_pool.partition.api.grpc import convert
from hsm_pool.partition.api.grpc.contract_errors import contract_errors
from hsm_pool.partition.core.commands import (
    DeletedObjectReply,
    Reply,
    SecretChange,
    VersionReply,
)
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.admin.backups import Backups
from hsm_pool.partition.services.objects.objects import Objects
from hsm_pool.partition.services.pipeline import values
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.vaults.secrets import NewSecret, Secrets
from mhsm.secrets.v1 import secrets_pb2

R = TypeVar("R", bound=Message)


@contract_errors
class SecretService:
    def __init__(self, secrets: Secrets, objects: Objects, backups: Backups) -> None:
        self._secrets = secrets
        self._objects = objects
        self._backups = backups

    def SetSecret(self, request: secrets_pb2.SetSecretRequest, call: Call) -> secrets_pb2.SetSecretResponse:
        secret = convert.select_new_version(call, request.name, ObjectKind.SECRET)
        tags = values.tags(request.tags, ObjectKind.SECRET) or None
        properties = SecretProperties(**_properties(request))
        new = NewSecret(secret, convert.parse_attributes(request.attributes, tags), properties)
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
        page = self._objects.list_objects(call, request.page_size, after, ObjectKind.SECRET)
        return secrets_pb2.ListSecretsResponse(
            secrets=map(_message, page.items), next_page_token=convert.page_token(page.last)
        )

    def ListSecretVersions(
        self, request: secrets_pb2.ListSecretVersionsRequest, call: Call
    ) -> secrets_pb2.ListSecretVersionsResponse:
        secret = _secret(call, request.name, version_allowed=False)
        after = convert.page_position(request.page_token)
        page = self._objects.list_versions(call, secret, request.page_size, after)
        return secrets_pb2.ListSecretVersionsResponse(
            secrets=map(_message, page.items), next_page_token=convert.page_token(page.last)
        )

    def UpdateSecret(
        self, request: secrets_pb2.UpdateSecretRequest, call: Call
    ) -> secrets_pb2.UpdateSecretResponse:
        tags = convert.updated_tags(request.tags, replace_tags=request.replace_tags, kind=ObjectKind.SECRET)
        attributes = convert.parse_attributes(request.attributes, tags)
        # An empty value removes a property only if the request also sets its replace_ flag.
        given = _properties(request).items()
        change = SecretChange(
            {name: value for name, value in given if value or getattr(request, f"replace_{name}")}
        )
        mutation = _mutation(call, request, secrets_pb2.UpdateSecretResponse)
        return self._secrets.update(call, _secret(call, request.name), attributes, change, mutation)

    def DeleteSecret(
        self, request: secrets_pb2.DeleteSecretRequest, call: Call
    ) -> secrets_pb2.DeleteSecretResponse:
        secret = _secret(call, request.name, version_allowed=False)
        return self._objects.delete(call, secret, _mutation(call, request, secrets_pb2.DeleteSecretResponse))

    def GetDeletedSecret(
        self, request: secrets_pb2.GetDeletedSecretRequest, call: Call
    ) -> secrets_pb2.GetDeletedSecretResponse:
        deleted = self._objects.get_deleted(call, _secret(call, request.name, version_allowed=False))
        return secrets_pb2.GetDeletedSecretResponse(deleted_secret=_deleted(deleted))

    def ListDeletedSecrets(
        self, request: secrets_pb2.ListDeletedSecretsRequest, call: Call
    ) -> secrets_pb2.ListDeletedSecretsResponse:
        call.vault = convert.vault_field(request.vault)
        after = convert.page_position(request.page_token)
        page = self._objects.list_deleted(call, request.page_size, after, ObjectKind.SECRET)
        return secrets_pb2.ListDeletedSecretsResponse(
            deleted_secrets=map(_deleted, page.items), next_page_token=convert.page_token(page.last)
        )

    def RecoverDeletedSecret(
        self, request: secrets_pb2.RecoverDeletedSecretRequest, call: Call
    ) -> secrets_pb2.RecoverDeletedSecretResponse:
        secret = _secret(call, request.name, version_allowed=False)
        mutation = _mutation(call, request, secrets_pb2.RecoverDeletedSecretResponse)
        return self._objects.recover(call, secret, mutation)

    def PurgeDeletedSecret(
        self, request: secrets_pb2.PurgeDeletedSecretRequest, call: Call
    ) -> secrets_pb2.PurgeDeletedSecretResponse:
        secret = _secret(call, request.name, version_allowed=False)
        mutation = _mutation(call, request, secrets_pb2.PurgeDeletedSecretResponse)
        return self._objects.purge(call, secret, mutation)

    def BackupSecret(
        self, request: secrets_pb2.BackupSecretRequest, call: Call
    ) -> secrets_pb2.BackupSecretResponse:
        secret = _secret(call, request.name, version_allowed=False)
        return secrets_pb2.BackupSecretResponse(backup=self._backups.backup_object(call, secret))

    def RestoreSecret(
        self, request: secrets_pb2.RestoreSecretRequest, call: Call
    ) -> secrets_pb2.RestoreSecretResponse:
        call.vault = convert.vault_field(request.vault)
        mutation = _mutation(call, request, secrets_pb2.RestoreSecretResponse)
        return self._objects.restore(call, request.backup, mutation, ObjectKind.SECRET)


def _secret(call: Call, name: str, *, version_allowed: bool = True) -> ObjectReference:
    return convert.select_in_vault(call, name, ObjectKind.SECRET, version_allowed=version_allowed)


def _properties(request: secrets_pb2.SetSecretRequest | secrets_pb2.UpdateSecretRequest) -> dict[str, str]:
    return {declared.name: declared.validate(declared.read(request)) for declared in PROPERTIES}


def _mutation(call: Call, request: Message, response: type[R]) -> Request[R]:
    def render(reply: Reply) -> R:
        fields: dict[str, Message] = {}
        match reply:
            case VersionReply():
                fields["secret"] = _message(reply)
            case DeletedObjectReply():
                fields["deleted_secret"] = _deleted(reply)
        return response(**fields)

    return convert.mutation(call, request, response, render)


def _message(found: VersionReply | DeletedObjectReply) -> secrets_pb2.Secret:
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
        attributes=attributes,
        tags=version.tags,
        managed=found.managed,
        **property_values(version.secret.properties),
    )


def _deleted(found: DeletedObjectReply) -> secrets_pb2.DeletedSecret:
    return secrets_pb2.DeletedSecret(
        secret=_message(found),
        deleted_time=convert.timestamp(found.record.deleted_time_ms),
        scheduled_purge_time=convert.timestamp(found.record.scheduled_purge_time_ms),
    )
