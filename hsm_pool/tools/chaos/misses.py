"""Decides whether anything shows that the clients met a held fault.

A request to a dead or paused partition leaves no record. Only a hold at the next request can therefore show
that a client met such a fault.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from enum import StrEnum
from typing import NamedTuple

from hsm_pool.client.connection import NoConnection
from hsm_pool.common.held_faults import Action, Hold
from hsm_pool.tools.chaos import client_requests
from hsm_pool.tools.chaos.client_requests import Request
from hsm_pool.tools.chaos.faults import holds
from hsm_pool.tools.chaos.faults.hold_actions import affected_processes
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import PARTITIONS


class Kind(StrEnum):
    """The values of ``miss`` in the JSON of ``mhsm fault release``."""

    NO_REQUEST = "NO_REQUEST"
    OTHER_PARTITION = "OTHER_PARTITION"
    NOT_CHECKED = "NOT_CHECKED"


class Miss(NamedTuple):
    kind: Kind
    message: str

    is_certain: bool = False
    """Only a hold at the next request can show that no client met its fault."""

    def fails(self, fail_on_miss: bool | None) -> bool:
        """Return whether the miss fails a test. ``fail_on_miss`` is None unless the user has chosen."""
        if fail_on_miss is None:
            return self.is_certain
        return fail_on_miss and self.kind is not Kind.NOT_CHECKED


def find(pool: PoolUnderTest, hold: Hold) -> Miss | None:
    """Call this before the release, so that later requests do not count. ``hold`` must be settled."""
    if hold.request:
        return None
    if not hold.parts:
        return Miss(
            Kind.NO_REQUEST,
            f"missed: no request met {hold}, because {hold.problem or 'none matched its filters'}",
            is_certain=True,
        )
    since = holds.start_time(hold)
    if hold.problem:
        return _not_checked(hold, hold.problem)
    if not since:
        return None
    try:
        own, *others = (client_requests.read(region.connection, since) for region in pool.regions())
    except (OSError, NoConnection) as error:
        return _not_checked(hold, str(error))
    miss = judge(hold, since, own, has_other_region=bool(others))
    if miss and any(request.time >= since for requests in others for request in requests):
        return _not_checked(hold, "the clients may have used only the other region")
    return miss


def judge(
    hold: Hold, since: str, requests: Sequence[Request], *, has_other_region: bool = False
) -> Miss | None:
    """``requests`` are in order, and include the last ones before the hold began at ``since``."""
    held = {node for node, part in affected_processes(hold) if part == "partition"}
    if hold.action is Action.KILL_POOL or (len(held) == len(PARTITIONS) and not has_other_region):
        return None  # nothing could have recorded a request, and none could have avoided the fault
    advice = ""
    if len(held) == 1:
        advice = f"; to make sure that one does, hold it at {holds.NEXT_REQUEST}"
    before = [request for request in requests if request.time < since]
    during = requests[len(before) :]
    if not during:
        message = f"missed: no request was served during {hold}"
        if held and hold.action in {Action.KILL, Action.PAUSE}:
            message += "; either none was sent, or all went to a partition that could not record them"
        return Miss(Kind.NO_REQUEST, message)
    if "token_issuer" in hold.parts:
        return _not_checked(hold, "the audit logs do not show whether a client needed the cloud process")
    if not held:
        return None  # clients do not connect to these processes, so they cannot avoid them
    # A request that a dead or paused partition recorded came before the fault took effect.
    if hold.action in {Action.DRAIN, Action.ISOLATE} and any(
        request.partition in held and request.was_unavailable for request in during
    ):
        return None
    if _may_have_used(held, before, during):
        return _not_checked(hold, f"the audit logs do not show a request that it affected{advice}")
    served = " and ".join(map(str, sorted({request.partition for request in during})))
    return Miss(
        Kind.OTHER_PARTITION,
        f"possibly missed: the clients were using partition {served} during {hold}, "
        f"and nothing shows that a request met the fault{advice}",
    )


def _not_checked(hold: Hold, reason: str) -> Miss:
    return Miss(Kind.NOT_CHECKED, f"not checked: whether a request met {hold}, because {reason}")


def _may_have_used(held: Collection[int], before: Sequence[Request], during: Sequence[Request]) -> bool:
    """Decide only whether a possible miss fails a test. Neither result shows that a request met the fault."""
    if before and before[-1].partition in held:
        return True
    previous = {_route(request): request.partition for request in before}
    used = defaultdict(set)
    for request in during:
        last = previous.get(_route(request))
        # A REST client stays with its connection, but a gRPC client may have tried another partition first.
        if last in held or (not request.is_rest and last != request.partition):
            return True
        used[request.client].add(request.partition)
    # A client that uses several partitions has probably tried the held one too.
    return any(len(each) > 1 or not each.isdisjoint(held) for each in used.values())


def _route(request: Request) -> tuple[tuple[str, str], bool]:
    """The Python client chooses the partitions of its writes and of its other requests independently."""
    return request.client, request.is_write and not request.is_rest
