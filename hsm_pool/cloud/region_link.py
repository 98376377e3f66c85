"""Carries the handover and the encrypted messages between a Managed HSM's two regions.

The link is outside the boundary and stores nothing. Each region repeats what the other has not acknowledged,
so the link can be stopped or killed at any time.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

import grpc

from hsm_pool import limits
from hsm_pool.common.network import inner_channels
from hsm_pool.common.network.rpc_errors import from_rpc
from mhsm.region.v1 import region_pb2
from mhsm.region.v1.region_pb2 import REGION_PHASE_EMPTY, REGION_PHASE_SERVING, RegionStatus
from mhsm.region.v1.region_pb2_grpc import RegionServiceStub

T = TypeVar("T")

_CALL_SECONDS: Final = 2 * limits.LEASE_SECONDS
"""Enough for a commit that waits for a silent partition. A paused partition delays the link this long."""
_HANDOVER_SECONDS: Final = limits.EPOCH_HOLD_SECONDS + limits.MUTATION_SECONDS_MAX
_OPTIONS: Final = (("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 500))


class LinkFailed(Exception):
    """A region cannot be reached, or rejected a call. The next step tries again."""


class _Region:
    def __init__(self, label: str, endpoints: Sequence[str], credentials: grpc.ChannelCredentials) -> None:
        self.label = label
        self.channels = [inner_channels.open_channel(each, credentials, _OPTIONS) for each in endpoints]
        # A partition that is cut off from its store still responds, so each call goes to the next one.
        self._stubs = itertools.cycle([RegionServiceStub(channel) for channel in self.channels])
        self.stub = next(self._stubs)
        self.status: RegionStatus | None = None
        self.inbox = b""
        self.security_domain_digest: bytes | None = None
        """From its latest exchange, or None if that failed."""

    def exchange(self) -> region_pb2.ExchangeChangesResponse:
        """Deliver the message in ``inbox`` to the next partition that responds."""
        request = region_pb2.ExchangeChangesRequest(message=self.inbox)
        self.inbox = b""
        self.security_domain_digest = None
        for attempts_left in reversed(range(len(self.channels))):
            self.stub = next(self._stubs)
            try:
                response = self.call(lambda: self.stub.ExchangeChanges(request, timeout=_CALL_SECONDS))
                break
            except LinkFailed:
                if not attempts_left:
                    raise
        self.status = response.status
        self.security_domain_digest = response.status.security_domain_digest
        return response

    def call(self, send: Callable[[], T]) -> T:
        try:
            return send()
        except grpc.RpcError as error:
            raise LinkFailed(f"{self.label}: {from_rpc(error).message}") from None


class RegionLink:
    """The endpoints are the partitions' ports for clients with a certificate. Not thread-safe."""

    def __init__(
        self,
        primary_endpoints: Sequence[str],
        extension_endpoints: Sequence[str],
        credentials: grpc.ChannelCredentials,
    ) -> None:
        self._primary = _Region("the primary", primary_endpoints, credentials)
        self._extension = _Region("the extension", extension_endpoints, credentials)

    @property
    def statuses(self) -> tuple[RegionStatus | None, RegionStatus | None]:
        """The latest status of the primary and of the extension; None for one that has not responded yet."""
        return self._primary.status, self._extension.status

    def close(self) -> None:
        for channel in (*self._primary.channels, *self._extension.channels):
            channel.close()

    def step(self) -> bool:
        """Carry one message each way, or a handover. Return whether the next step should follow at once.

        Raises:
            LinkFailed: A region is down or rejected a call. The other region's status was still updated.
        """
        progressed = False
        failures = []
        for region, other in ((self._primary, self._extension), (self._extension, self._primary)):
            try:
                response = region.exchange()
            except LinkFailed as failure:
                failures.append(failure)
                continue
            progressed = progressed or response.progressed
            # A region with another security domain could not decrypt the message.
            if other.security_domain_digest == region.security_domain_digest:
                other.inbox = response.message
        if failures:
            raise failures[0]
        return self._hand_over_if_needed() or progressed

    def _hand_over_if_needed(self) -> bool:
        primary, extension = self.statuses
        assert primary is not None
        assert extension is not None
        if REGION_PHASE_SERVING not in {primary.phase, extension.phase}:
            raise LinkFailed("neither region has all of the Managed HSM's data")
        if primary.security_domain_digest == extension.security_domain_digest:
            if not primary.era:
                raise LinkFailed(
                    "the primary has no record of the extension: lose the extension to refill it"
                )
            return False
        if primary.phase == REGION_PHASE_EMPTY:
            _hand_over(self._extension, self._primary)
        else:
            _hand_over(self._primary, self._extension)
        return True


def _hand_over(giver: _Region, taker: _Region) -> None:
    offer = region_pb2.OfferHandoverRequest()
    offered = giver.call(lambda: giver.stub.OfferHandover(offer, timeout=_CALL_SECONDS))
    request = region_pb2.RequestHandoverRequest(offer=offered.offer)
    requested = taker.call(lambda: taker.stub.RequestHandover(request, timeout=_CALL_SECONDS))
    grant = region_pb2.GrantHandoverRequest(request=requested.request, is_empty=requested.is_empty)
    granted = giver.call(lambda: giver.stub.GrantHandover(grant, timeout=_CALL_SECONDS))
    accept = region_pb2.AcceptHandoverRequest(grant=granted.grant)
    taker.call(lambda: taker.stub.AcceptHandover(accept, timeout=_HANDOVER_SECONDS))
    giver.inbox = b""
    taker.inbox = b""
