"""Idempotent writes: a retry with the same request id gets the first response."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Generic, TypeVar

from hsm_pool.errors import KeyChanged, VersionsDiffer
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core import idempotency
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.access.roles import Access
from hsm_pool.partition.core.commands import (
    CertificateReply,
    Command,
    DeletedKeyReply,
    PurgedKeyReply,
    Reply,
    RoleAssignmentReply,
    RotationPolicyReply,
    VersionReply,
)
from hsm_pool.partition.core.model import RequestRecord
from hsm_pool.partition.core.state import View
from hsm_pool.partition.runtime.serving import Serving
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.store.committer import Mutation

A = TypeVar("A")
T = TypeVar("T")
_ATTEMPTS_MAX: Final = 5
"""Maximum attempts when a write conflicts with another."""
_VAULTS_AND_EXTERNAL_KEYS: Final = 1
"""The minimum record level at which a partition supports vaults and external keys."""
_CLIENT_DETAILS: Final = 3
"""Record level of partitions that store details of role assignments, and policies as they were written."""


@dataclass(frozen=True, slots=True)
class Request(Generic[A]):
    """A write request's identity, and the functions that build and serialize its response.

    The first response is stored with the request id, in the format of the API that sent it.
    """

    key: Callable[[], bytes | None]
    """Returns a hash of the caller and the request id, or None if the API has no request ids.

    It is called after the operation has added its target to the audit record, and again before any change,
    because the token may have expired in between.
    """
    digest: bytes
    """A hash of the request's content, which distinguishes a retry from a reused request id."""
    answer: Callable[[Reply], A]
    """Builds the API response from the core's reply."""
    encode: Callable[[A], bytes]
    decode: Callable[[bytes], A]
    note: Callable[[A, Operation], None] = lambda *_: None
    """Updates the audit record with the object that a stored response refers to."""

    def first_answer(self, record: Operation, stored: bytes) -> A:
        """Decode the stored response of a retried request, and audit the object that it refers to."""
        response = self.decode(stored)
        self.note(response, record)
        return response


def answered(serving: Serving, call: Call, access: Access, request: Request[A]) -> A | None:
    """Return the stored response if this request is a retry, so that expensive work can be skipped."""
    key = request.key()
    if key is None:
        return None

    def decide(view: View) -> RequestRecord | None:
        return idempotency.answered_before(view, key, request.digest)

    found = serving.replica.consult(roles.permitted(access, decide), call.deadline).value
    return request.first_answer(call.record, found.reply) if found else None


def check_known(serving: Serving, what: str) -> None:
    """Check that all partitions support vaults and external keys. Older ones stop at such records.

    Raises:
        VersionsDiffer: A partition runs an older version.
    """
    if serving.replica.record_level() < _VAULTS_AND_EXTERNAL_KEYS:
        raise VersionsDiffer(f"a partition runs a version that does not support {what}: patch it first")


def stores_client_details(serving: Serving) -> bool:
    """Return whether all partitions can store the details that only matter when a client reads them back.

    During a rolling upgrade a request succeeds without them, as it does on the older partitions.
    """
    return serving.replica.record_level() >= _CLIENT_DETAILS


def retry_on_conflict(attempt: Callable[[], T]) -> T:
    """Run a function that prepares and commits a change, and retry it after a write conflict.

    Raises:
        KeyChanged: Every attempt conflicted with another write.
    """
    for _ in range(_ATTEMPTS_MAX - 1):
        with suppress(KeyChanged):
            return attempt()
    return attempt()


def commit(serving: Serving, call: Call, access: Access, command: Command, request: Request[A]) -> A:
    """Commit a command and return the API response."""
    rendered: list[tuple[bytes, A]] = []

    def encode(reply: Reply) -> bytes:
        """Build the response to store. The committer thread calls this again if it retries the command."""
        _note(call.record, reply)
        response = request.answer(reply)
        rendered[:] = [(request.encode(response), response)]
        return rendered[0][0]

    mutation = Mutation(
        command,
        access,
        call.record,
        encode_reply=encode,
        request_key=request.key(),
        request_digest=request.digest,
        time_ms=serving.now_ms(),
    )
    stored = serving.committer.submit(mutation, call.deadline)
    # A retry on another partition may have committed first. Its stored response then takes precedence.
    return (
        rendered[0][1] if rendered and rendered[0][0] == stored else request.first_answer(call.record, stored)
    )


def _note(record: Operation, reply: Reply) -> None:
    """Add the key's stored name to the audit record; the requested name may differ in case."""
    match reply:
        case VersionReply() | CertificateReply():
            record.key_name = reply.version.key_id
        case DeletedKeyReply() | RotationPolicyReply():
            record.key_name = reply.key.key_id
        case PurgedKeyReply():
            record.key_name = reply.key_id
        case RoleAssignmentReply() if record.role:
            record.role = replace(record.role, scope=reply.assignment.scope)
