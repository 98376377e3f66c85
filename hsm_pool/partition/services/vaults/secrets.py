"""Sets, reads and updates the secrets in a vault."""

from __future__ import annotations

import base64
import hmac
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TypeVar

from hsm_pool import limits
from hsm_pool.common.azure.compat_rules import PLACEHOLDER
from hsm_pool.common.azure.placeholder_text import contains_placeholder
from hsm_pool.common.azure.secret_properties import SecretProperties
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField, SecretDisabled
from hsm_pool.partition.audit.record import CheckedAccess
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.commands import (
    Attributes,
    CreateObjectVersion,
    Reply,
    SecretChange,
    VersionReply,
)
from hsm_pool.partition.core.model import ObjectVersion, SecretPayload
from hsm_pool.partition.core.objects import lifecycle, object_names
from hsm_pool.partition.core.state import View
from hsm_pool.partition.pki import certificate_files
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.objects import versions
from hsm_pool.partition.services.pipeline import mutations, named_objects
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request

A = TypeVar("A")


@dataclass(frozen=True, slots=True)
class NewSecret:
    """The metadata that the caller requested for a new secret version. The value is not included."""

    secret: ObjectReference
    attributes: Attributes = field(default_factory=Attributes)
    properties: SecretProperties = field(default_factory=SecretProperties)


class Secrets:
    def __init__(self, partition: Partition, compatibility: Compatibility) -> None:
        self._partition = partition
        self._compatibility = compatibility

    def set(self, call: Call, new: NewSecret, value: bytes, request: Request[A]) -> A:
        """Create a secret, or a new version of an existing secret."""
        _check_value(value)
        content = SecretPayload(new.properties), SecretBytes(value)
        serving = self._partition.serving()
        versions.check_chosen_id(self._partition, new.secret)
        response = versions.create(serving, call, new.secret, new.attributes, lambda: content, request)
        self._report_placeholder(call, new.secret, value)
        return response

    def update(
        self,
        call: Call,
        secret: ObjectReference,
        attributes: Attributes,
        change: SecretChange,
        request: Request[A],
    ) -> A:
        return versions.update(self._partition.serving(), call, secret, attributes, change, request)

    def set_if_changed(
        self,
        call: Call,
        secret: ObjectReference,
        value: bytes,
        describe: Callable[[ObjectVersion | None], NewSecret],
    ) -> VersionReply:
        """Add a version unless the latest one has the same value and metadata. Return the latest version.

        ``describe`` receives the latest version, or None if there is none, and returns the wanted metadata.
        """
        _check_value(value)
        serving, replies = self._partition.serving(), list[Reply]()

        def read(view: View) -> VersionReply | None:
            record = object_names.find(view, secret.object_id)
            if record is None or record.deleted:
                return None
            lifecycle.refuse_managed(view, record.object_id)
            return named_objects.version_reply(view, lifecycle.version_of(view, record))

        def prepare(reply: VersionReply | None) -> CreateObjectVersion:
            latest = reply.version if reply else None
            new = describe(latest)
            if reply and latest and _is_unchanged(serving, latest, new, value):
                call.record.object_id, call.record.key_version = latest.object_id, latest.version_id
                replies.append(reply)
                raise _Unchanged
            object_id = latest.object_id if latest else secret.object_id
            content = SecretPayload(new.properties), SecretBytes(value)
            return versions.create_command(serving, call, object_id, new.attributes, content)

        with suppress(_Unchanged):
            request = mutations.without_response(replies.append)
            mutations.transact(serving, call, call.access_to_object(secret), read, prepare, request)
        assert isinstance(replies[-1], VersionReply)
        self._report_placeholder(call, secret, value)
        return replies[-1]

    def _report_placeholder(self, call: Call, secret: ObjectReference, value: bytes) -> None:
        if contains_placeholder(value.decode()):
            message = f"stored a placeholder in {secret.object_id.label}"
            self._compatibility.record(
                PLACEHOLDER, secret.object_id.vault, message, call.record.http.user_agent
            )

    def get(
        self, call: Call, secret: ObjectReference, check: Callable[[View], None] | None = None
    ) -> tuple[VersionReply, SecretBytes]:
        """Return the metadata and the decrypted value of a secret version.

        ``check`` can deny an authorized caller by raising. It sees the same state as the read.

        Raises:
            SecretNotFound: The secret or version does not exist.
            SecretDisabled: The version is disabled.
        """
        serving = self._partition.serving()

        def decide(view: View) -> tuple[VersionReply, CheckedAccess]:
            roles.check(view, call.access_to_object(secret))
            if check:
                check(view)
            record = named_objects.active_object(call, view, secret)
            reply = named_objects.version_reply(view, lifecycle.version_of(view, record, secret.version_id))
            if not reply.version.enabled:
                raise SecretDisabled(
                    f"{reply.version.label} is disabled", version_name=reply.version.resource_name
                )
            index = record.version_ids.index(reply.version.version_id)
            if reply.managed and index:
                reply = replace(reply, previous_version_id=record.version_ids[index - 1])
            return reply, call.record.checked

        def read_value(decision: tuple[VersionReply, CheckedAccess]) -> tuple[VersionReply, SecretBytes]:
            reply, call.record.checked = decision
            call.record.object_id, call.record.key_version = reply.version.object_id, reply.version.version_id
            return reply, serving.open_material(reply.version)

        conflict_message = "the secret or the caller's roles kept changing while it was read"
        cache_key = call.rule.method, call.caller.principals, secret, call.origin, call.management
        return serving.replica.respond(
            decide, read_value, call.deadline, conflict_message, None if check else cache_key
        )


class _Unchanged(Exception):
    """Ends a transaction that has nothing to write."""


def _is_unchanged(serving: Serving, latest: ObjectVersion, new: NewSecret, value: bytes) -> bool:
    given = new.attributes
    stored = latest.enabled, latest.not_before_ms, latest.expires_ms, latest.tags
    wanted = given.enabled is not False, given.not_before_ms or 0, given.expires_ms or 0, given.tags or {}
    return (
        stored == wanted
        and latest.secret.properties == new.properties
        and hmac.compare_digest(serving.open_material(latest).reveal(), value)
    )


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
