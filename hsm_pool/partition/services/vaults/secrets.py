"""Sets and reads the values of vault secrets.

Other operations on secrets, such as deleting them, work as they do for keys, so the keys service implements
them.
"""

from __future__ import annotations

import base64
import hmac
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import TypeVar

from hsm_pool import limits
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField, SecretDisabled
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.commands import CreateKeyVersion, Reply, VersionReply
from hsm_pool.partition.core.model import ObjectVersion, SecretPayload
from hsm_pool.partition.core.objects import key_names, lifecycle
from hsm_pool.partition.core.state import View
from hsm_pool.partition.pki import certificate_files
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.keys import key_creation
from hsm_pool.partition.services.keys.key_creation import NewVersion
from hsm_pool.partition.services.pipeline import mutations, named_keys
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
        _check_value(value)
        content = SecretPayload(new.content_type), SecretBytes(value)
        return key_creation.commit(self._partition.serving(), call, new, lambda: content, request)

    def set_if_changed(
        self,
        call: Call,
        secret: KeyReference,
        value: bytes,
        describe: Callable[[ObjectVersion | None], NewVersion],
    ) -> VersionReply:
        """Add a version unless the latest one has the same value and metadata. Return the latest version.

        ``describe`` receives the latest version, or None if there is none, and returns the wanted metadata.

        Raises:
            InvalidField: The value is too long or is not valid UTF-8.
            MHSMError: The command is rejected.
        """
        _check_value(value)
        serving, replies = self._partition.serving(), list[Reply]()

        def read(view: View) -> VersionReply | None:
            found = key_names.find(view, secret.object_id)
            if found is None or found.deleted:
                return None
            lifecycle.refuse_managed(view, found.object_id)
            return named_keys.version_reply(view, lifecycle.version_of(view, found))

        def prepare(found: VersionReply | None) -> CreateKeyVersion:
            latest = found.version if found else None
            new = describe(latest)
            if found and _is_unchanged(serving, found.version, new, value):
                call.record.object_id, call.record.key_version = (
                    found.version.object_id,
                    found.version.version_id,
                )
                replies.append(found)
                raise _Unchanged
            version_id = call.record.key_version = os.urandom(16).hex()
            object_id = latest.object_id if latest else secret.object_id
            content = SecretPayload(new.content_type), SecretBytes(value)
            return key_creation.create_command(serving, new, object_id, *content, version_id)

        with suppress(_Unchanged):
            request = mutations.without_response(replies.append)
            mutations.transact(serving, call, call.access_to_key(secret), read, prepare, request)
        assert isinstance(replies[-1], VersionReply)
        return replies[-1]

    def get(
        self, call: Call, secret: KeyReference, check: Callable[[View], None] | None = None
    ) -> tuple[VersionReply, SecretBytes]:
        """Return the metadata and the decrypted value of a secret version.

        ``check`` can deny an authorized caller by raising. It sees the same state as the read.

        Raises:
            SecretNotFound: The secret or version does not exist.
            SecretDisabled: The version is disabled.
        """
        serving = self._partition.serving()

        def decide(view: View) -> VersionReply:
            roles.check(view, call.access_to_key(secret))
            if check:
                check(view)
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
        cache_key = call.rule.method, call.caller.principals, secret, call.origin, call.management
        return serving.replica.respond(
            decide, read_value, call.deadline, conflict_message, None if check else cache_key
        )


class _Unchanged(Exception):
    """Ends a transaction that has nothing to write."""


def _is_unchanged(serving: Serving, latest: ObjectVersion, new: NewVersion, value: bytes) -> bool:
    stored = latest.enabled, latest.not_before_ms, latest.expires_ms, latest.tags, latest.secret.content_type
    wanted = new.enabled, new.not_before_ms, new.expires_ms, new.tags, new.content_type
    return stored == wanted and hmac.compare_digest(serving.open_material(latest).reveal(), value)


def _check_value(value: bytes) -> None:
    if len(value) > limits.SECRET_BYTES_MAX:
        raise InvalidField(f"a secret value must be at most {limits.SECRET_BYTES_MAX} bytes", field="value")
    try:
        value.decode()
    except UnicodeDecodeError:
        raise InvalidField(
            "a secret value must be UTF-8 text: encode binary data as base64", field="value"
        ) from None


def as_pem(value: SecretBytes) -> SecretBytes:
    """Convert the value of a certificate's backing secret from base64-encoded PFX to PEM text."""
    return certificate_files.pfx_to_pem(SecretBytes(base64.b64decode(value.reveal())))
