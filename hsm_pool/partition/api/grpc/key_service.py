"""gRPC adapter for :mod:`hsm_pool.partition.services.keys.keys` and the related key services."""

from __future__ import annotations

from typing import TypeVar

from google.protobuf.message import Message

from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.grpc import convert
from hsm_pool.partition.api.grpc.contract_errors import contract_errors
from hsm_pool.partition.core.commands import (
    Attributes,
    DeletedObjectReply,
    KeyChange,
    Reply,
    RotationPolicyReply,
    VersionReply,
)
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.admin.backups import Backups
from hsm_pool.partition.services.keys.key_creation import Form, KeyCreation, KeyKind, NewKey
from hsm_pool.partition.services.keys.key_release import KeyReleases
from hsm_pool.partition.services.keys.keys import Keys
from hsm_pool.partition.services.objects.objects import Objects
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.pipeline.values import tags
from mhsm.keys.v1 import keys_pb2

R = TypeVar("R", bound=Message)

_FORMS = {
    "pkcs8_der": Form.PKCS8_DER,
    "octets": Form.KEY_BYTES,
    "key_transfer_blob": Form.KEY_TRANSFER_BLOB,
}


@contract_errors
class KeyService:
    def __init__(
        self, objects: Objects, keys: Keys, creation: KeyCreation, releases: KeyReleases, backups: Backups
    ) -> None:
        self._objects = objects
        self._keys = keys
        self._creation = creation
        self._releases = releases
        self._backups = backups

    def CreateKey(self, request: keys_pb2.CreateKeyRequest, call: Call) -> keys_pb2.CreateKeyResponse:
        new = _new_version(call, request)
        key_type, curve = convert.key_type(request.key_type), convert.curve(request.curve)
        kind = KeyKind(key_type, curve, request.size_bits, request.public_exponent)
        return self._creation.create(call, new, kind, _mutation(call, request, keys_pb2.CreateKeyResponse))

    def ImportKey(self, request: keys_pb2.ImportKeyRequest, call: Call) -> keys_pb2.ImportKeyResponse:
        new = _new_version(call, request)
        form = request.material.WhichOneof("form")
        if form is None:
            raise InvalidField("the 'material' field must contain the key to import", field="material")
        data: bytes = getattr(request.material, form)
        mutation = _mutation(call, request, keys_pb2.ImportKeyResponse)
        return self._creation.import_key(call, new, _FORMS[form], data, mutation)

    def GetKey(self, request: keys_pb2.GetKeyRequest, call: Call) -> keys_pb2.GetKeyResponse:
        reply = self._objects.get(call, convert.select_key(call, request.name))
        return keys_pb2.GetKeyResponse(key=convert.key_message(reply))

    def ListKeys(self, request: keys_pb2.ListKeysRequest, call: Call) -> keys_pb2.ListKeysResponse:
        convert.enter_vault(call, request.vault)
        page = self._objects.list_objects(
            call, request.page_size, convert.page_position(request.page_token), ObjectKind.KEY
        )
        return keys_pb2.ListKeysResponse(
            keys=map(convert.key_message, page.items), next_page_token=convert.page_token(page.last)
        )

    def ListDeletedKeys(
        self, request: keys_pb2.ListDeletedKeysRequest, call: Call
    ) -> keys_pb2.ListDeletedKeysResponse:
        convert.enter_vault(call, request.vault)
        page = self._objects.list_deleted(
            call, request.page_size, convert.page_position(request.page_token), ObjectKind.KEY
        )
        return keys_pb2.ListDeletedKeysResponse(
            deleted_keys=map(convert.deleted_key_message, page.items),
            next_page_token=convert.page_token(page.last),
        )

    def ListKeyVersions(
        self, request: keys_pb2.ListKeyVersionsRequest, call: Call
    ) -> keys_pb2.ListKeyVersionsResponse:
        key = convert.select_key(call, request.name, version_allowed=False)
        after = convert.page_position(request.page_token)
        page = self._objects.list_versions(call, key, request.page_size, after)
        return keys_pb2.ListKeyVersionsResponse(
            keys=map(convert.key_message, page.items), next_page_token=convert.page_token(page.last)
        )

    def UpdateKey(self, request: keys_pb2.UpdateKeyRequest, call: Call) -> keys_pb2.UpdateKeyResponse:
        key = convert.select_key(call, request.name)
        given = request.attributes
        attributes = Attributes(
            enabled=given.enabled if given.HasField("enabled") else None,
            not_before_ms=0 if request.clear_not_before else convert.time_ms(given, "not_before"),
            expires_ms=0 if request.clear_expires else convert.time_ms(given, "expires"),
            tags=convert.updated_tags(request.tags, replace_tags=request.replace_tags),
        )
        change = KeyChange(
            convert.key_operations(request.key_operations) or None, convert.release_policy(request)
        )
        mutation = _mutation(call, request, keys_pb2.UpdateKeyResponse)
        return self._keys.update(call, key, attributes, change, mutation, exportable=given.exportable)

    def DeleteKey(self, request: keys_pb2.DeleteKeyRequest, call: Call) -> keys_pb2.DeleteKeyResponse:
        key = convert.select_key(call, request.name, version_allowed=False)
        return self._objects.delete(call, key, _mutation(call, request, keys_pb2.DeleteKeyResponse))

    def GetDeletedKey(
        self, request: keys_pb2.GetDeletedKeyRequest, call: Call
    ) -> keys_pb2.GetDeletedKeyResponse:
        deleted = self._objects.get_deleted(
            call, convert.select_key(call, request.name, version_allowed=False)
        )
        return keys_pb2.GetDeletedKeyResponse(deleted_key=convert.deleted_key_message(deleted))

    def RecoverDeletedKey(
        self, request: keys_pb2.RecoverDeletedKeyRequest, call: Call
    ) -> keys_pb2.RecoverDeletedKeyResponse:
        key = convert.select_key(call, request.name, version_allowed=False)
        return self._objects.recover(call, key, _mutation(call, request, keys_pb2.RecoverDeletedKeyResponse))

    def PurgeDeletedKey(
        self, request: keys_pb2.PurgeDeletedKeyRequest, call: Call
    ) -> keys_pb2.PurgeDeletedKeyResponse:
        key = convert.select_key(call, request.name, version_allowed=False)
        return self._objects.purge(call, key, _mutation(call, request, keys_pb2.PurgeDeletedKeyResponse))

    def RotateKey(self, request: keys_pb2.RotateKeyRequest, call: Call) -> keys_pb2.RotateKeyResponse:
        key = convert.select_key(call, request.name, version_allowed=False)
        return self._creation.rotate(call, key, _mutation(call, request, keys_pb2.RotateKeyResponse))

    def GetKeyRotationPolicy(
        self, request: keys_pb2.GetKeyRotationPolicyRequest, call: Call
    ) -> keys_pb2.GetKeyRotationPolicyResponse:
        policy = self._keys.rotation_policy(
            call, convert.select_key(call, request.name, version_allowed=False)
        )
        return keys_pb2.GetKeyRotationPolicyResponse(policy=convert.rotation_policy_message(policy))

    def UpdateKeyRotationPolicy(
        self, request: keys_pb2.UpdateKeyRotationPolicyRequest, call: Call
    ) -> keys_pb2.UpdateKeyRotationPolicyResponse:
        key = convert.select_key(call, request.name, version_allowed=False)
        mutation = _mutation(call, request, keys_pb2.UpdateKeyRotationPolicyResponse)
        return self._keys.update_rotation_policy(call, key, convert.rotation_policy(request.policy), mutation)

    def ReleaseKey(self, request: keys_pb2.ReleaseKeyRequest, call: Call) -> keys_pb2.ReleaseKeyResponse:
        value = self._releases.release(
            call,
            convert.select_key(call, request.name),
            request.target_attestation_token,
            convert.RELEASE_FORMAT,
            encryption_algorithm=request.encryption_algorithm,
            nonce=request.nonce,
        )
        return keys_pb2.ReleaseKeyResponse(value=value)

    def GetKeyAttestation(
        self, request: keys_pb2.GetKeyAttestationRequest, call: Call
    ) -> keys_pb2.GetKeyAttestationResponse:
        found, attestation = self._keys.attestation(call, convert.select_key(call, request.name))
        return keys_pb2.GetKeyAttestationResponse(
            key=convert.key_message(found),
            attestation=keys_pb2.KeyAttestation(
                certificates_pem=attestation.certificates_pem,
                private_key_attestation=attestation.private_key,
                public_key_attestation=attestation.public_key,
                version=attestation.version,
            ),
        )

    def BackupKey(self, request: keys_pb2.BackupKeyRequest, call: Call) -> keys_pb2.BackupKeyResponse:
        key = convert.select_key(call, request.name, version_allowed=False)
        return keys_pb2.BackupKeyResponse(backup=self._backups.backup_object(call, key))

    def RestoreKey(self, request: keys_pb2.RestoreKeyRequest, call: Call) -> keys_pb2.RestoreKeyResponse:
        convert.enter_vault(call, request.vault)
        mutation = _mutation(call, request, keys_pb2.RestoreKeyResponse)
        return self._objects.restore(call, request.backup, mutation, ObjectKind.KEY)


def _new_version(call: Call, request: keys_pb2.CreateKeyRequest | keys_pb2.ImportKeyRequest) -> NewKey:
    convert.enter_vault(call, request.vault)
    name, _, version_id = request.key_id.partition("/versions/")
    if not version_id:
        name = request.key_id
    return NewKey(
        key=call.select_object(name, version_id, field="key_id"),
        key_operations=convert.key_operations(request.key_operations),
        attributes=convert.parse_attributes(request.attributes, tags(request.tags) or None),
        exportable=request.attributes.exportable,
        must_not_exist=request.must_not_exist,
        release_policy=convert.release_policy(request),
    )


def _mutation(call: Call, request: Message, response: type[R]) -> Request[R]:
    return convert.mutation(call, request, response, lambda reply: key_response(reply, response))


def key_response(reply: Reply, response: type[R]) -> R:
    fields: dict[str, Message] = {}
    match reply:
        case VersionReply():
            fields["key"] = convert.key_message(reply)
        case DeletedObjectReply():
            fields["deleted_key"] = convert.deleted_key_message(reply)
        case RotationPolicyReply():
            fields["policy"] = convert.rotation_policy_message(reply.key.rotation_policy)
    return response(**fields)
