"""Builds CompatService calls, which list and clear records of requests that Azure would have rejected."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from hsm_pool.client.calls import Call
from hsm_pool.client.declarations import client_method
from hsm_pool.client.messages import message
from hsm_pool.client.stubs import Channel
from mhsm.compat.v1 import compat_pb2


def _service(channel: Channel) -> Any:
    from mhsm.compat.v1 import compat_pb2_grpc

    return compat_pb2_grpc.CompatServiceStub(channel)


@client_method
def compat_report(since: datetime | None = None) -> Call[compat_pb2.ListFindingsResponse]:
    """Return a report on the REST requests that this pool received and that Azure would have rejected.

    The report has the same findings as :meth:`compat_findings`. It also lists the Azure restrictions that
    the pool enforces, and the partitions that did not respond.

    Args:
        since: If given, earlier requests are omitted. A naive datetime is treated as UTC.
    """
    request = message(compat_pb2.ListFindingsRequest, since=since)
    return Call(_service, "ListFindings", request, "read", lambda response: response)


@client_method
def clear_compat_findings() -> Call[list[int]]:
    """Clear each partition's record of the requests that Azure would have rejected.

    Return the indexes of the partitions that did not respond.
    """
    request = compat_pb2.ClearFindingsRequest()
    return Call(
        _service, "ClearFindings", request, "mutation", lambda response: [*response.missing_partitions]
    )
