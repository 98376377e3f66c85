"""Sets and reads the values of vault secrets.

Other operations on secrets, such as deleting them, work as they do for keys, so the keys service implements
them.
"""

from __future__ import annotations

import base64
from dataclasses import replace
from typing import TypeVar

from hsm_pool import limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField, SecretDisabled
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.commands import VersionReply
from hsm_pool.partition.core.model import SecretPayload
from hsm_pool.partition.core.objects import lifecycle
from hsm_pool.partition.core.state import View
from hsm_pool.partition.pki import certificate_files
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.keys import key_creation
from hsm_pool.partition.services.keys.key_creation import NewVersion
from hsm_pool.partition.services.pipeline import named_keys
from hsm_pool.partition.services.pipeline.call import Call, KeyReference
from hsm_pool.partition.services.pipeline.mutations import Request

A = TypeVar("A")


class Secrets:
    """The service that sets and reads the values of vault secrets. Each partition has one."""

    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    def set(self, call: Call, new: NewVersion, value: bytes, request: Request[A]) -> A:
        """Create a secret, or a new version of an existing secret.

        Raises:
            InvalidField: The value is too long or is not valid UTF-8.
            MHSMError: The command is rejected.
        """
        if len(value) > limits.SECRET_BYTES_MAX:
            raise InvalidField(
                f"a secret value must be at most {limits.SECRET_BYTES_MAX} bytes", field="value"
            )
        try:
            value.decode()
        except UnicodeDecodeError:
            raise InvalidField(
                "a secret value must be UTF-8 text: encode binary data as base64", field="value"
            ) from None
        content = SecretPayload(new.content_type), SecretBytes(value)
        return key_creation.commit(self._partition.serving(), call, new, lambda: content, request)

    def get(self, call: Call, secret: KeyReference) -> tuple[VersionReply, SecretBytes]:
        """Return the metadata and the decrypted value of a secret version.

        Raises:
            SecretNotFound: The secret or version does not exist.
            SecretDisabled: The version is disabled.
        """
        serving = self._partition.serving()

        def decide(view: View) -> VersionReply:
            roles.check(view, call.access_to_key(secret))
            key = named_keys.active_key(call, view, secret)
            found = named_keys.version_reply(view, lifecycle.version_of(view, key, secret.version_id))
            if not found.version.enabled:
                raise SecretDisabled("Operation get is not allowed on a disabled secret.")
            index = key.version_ids.index(found.version.version_id)
            if found.managed and index:
                return replace(found, previous_version_id=key.version_ids[index - 1])
            return found

        def read_value(found: VersionReply) -> tuple[VersionReply, SecretBytes]:
            call.record.object_id, call.record.key_version = found.version.object_id, found.version.version_id
            return found, serving.open_material(found.version)

        conflict_message = "the secret or the caller's roles kept changing while it was read"
        cache_key = call.rule.method, call.caller.principals, secret, call.record.address
        return serving.replica.respond(decide, read_value, call.deadline, conflict_message, cache_key)


def as_pem(value: SecretBytes) -> SecretBytes:
    """Convert the value of a certificate's backing secret from base64-encoded PFX to PEM text."""
    return certificate_files.pfx_to_pem(SecretBytes(base64.b64decode(value.reveal())))
