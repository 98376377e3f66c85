"""Converts any exception to an MHSMError that contains no secrets, so that it can be sent to the caller."""

from __future__ import annotations

import uuid
from collections.abc import Callable

import structlog

from hsm_pool.common import logs
from hsm_pool.errors import (
    AvailabilityError,
    CommitUnknown,
    InternalError,
    MHSMError,
    VersionUnreadable,
    WriteNotVerified,
)
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.store.peers import Stopped
from hsm_pool.partition.store.sealing import Tampered
from hsm_pool.partition.tokens import group_overage

_log = structlog.get_logger()

Translate = Callable[[Exception, str, Operation | None], MHSMError]
"""A function that converts an exception to the error to send. It also receives the method name and the call's
audit record, if there is one.
"""


class ErrorTranslator:
    """Converts exceptions to MHSMErrors, and quarantines the partition if one indicates tampering."""

    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    def __call__(self, error: Exception, method: str, record: Operation | None) -> MHSMError:
        if isinstance(error, WriteNotVerified):  # material is sealed before it reaches the committer
            self._partition.on_faulty_write(error.message)
        if isinstance(error, VersionUnreadable) and (serving := self._partition.holding_keys()):
            object_id = ObjectId.parse(error.metadata["object"])
            serving.replica.unreadable.add(object_id, error.metadata["version"])
        if isinstance(error, Tampered):
            self._partition.quarantine(str(error), error.cause)
        if isinstance(error, Tampered | Stopped):
            error = self._partition.refusal()
        if isinstance(error, AvailabilityError) and error.definite and record and record.on_chain:
            # A definite error would tell the caller that nothing has changed.
            error = CommitUnknown(f"the request may have taken effect: {error.message}")
        return to_typed_error(error, method, record)


def to_typed_error(error: Exception, method: str, record: Operation | None) -> MHSMError:
    """Convert any exception to an MHSMError. An unexpected exception is logged and becomes InternalError."""
    if isinstance(error, MHSMError):
        return group_overage.explain(error) if record and record.groups_omitted else error
    correlation_id = record.correlation_id if record else uuid.uuid4().hex
    _log.error("internal error", method=method, correlation_id=correlation_id, **logs.error_fields(error))
    return InternalError(f"internal error, correlation id {correlation_id}")
