"""Sends SetSecret, CreateKey and ImportKey calls in one BatchWrite call."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from hsm_pool.client.calls import Call
from hsm_pool.client.errors import CallIndefinite, CallRefused, from_status
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport.retry import retriable
from hsm_pool.errors import VersionUnreadable
from mhsm.batch.v1 import batch_pb2, batch_pb2_grpc

_FIELDS: Final = {"SetSecret": "set_secret", "CreateKey": "create_key", "ImportKey": "import_key"}


def batch_write(calls: Sequence[Call[Any]]) -> Call[list[batch_pb2.WriteResult]]:
    request = batch_pb2.BatchWriteRequest(
        writes=[batch_pb2.Write(**{_FIELDS[call.method]: call.request}) for call in calls]
    )
    return Call(
        batch_pb2_grpc.BatchServiceStub,
        "BatchWrite",
        request,
        "mutation",
        lambda response: [*response.results],
    )


def write_all(pool: Pool, calls: Sequence[Call[Any]]) -> Iterator[Any]:
    """Send up to ``limits.BATCH_WRITES_MAX`` independent writes, and yield their results in order.

    A write is sent as a separate call if it is the only one, if it failed with a transient error, if the
    batch timed out, or if the partitions run a release without BatchWrite. Its request id ensures that it is
    applied only once.

    Raises:
        MHSMError: The write whose result is next has failed. Later writes may have been applied.
    """
    try:
        results = pool.call(batch_write(calls)) if len(calls) > 1 else []
    except (CallRefused, CallIndefinite):
        results = []
    if not results:
        yield from map(pool.call, calls)
        return
    for call, result in zip(calls, results, strict=True):
        if not result.HasField("error"):
            yield call.parse(getattr(result, _FIELDS[call.method]))
        elif retriable(error := from_status(result.error)) or isinstance(error, VersionUnreadable):
            yield pool.call(call)
        else:
            raise error
