"""A partition exchanges changes only with the link, and never acknowledges one that it cannot apply."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from hsm_pool import limits
from hsm_pool.common.azure.region import LINK_CLIENT, Region
from hsm_pool.errors import InvalidField, PermissionDenied, RegionState
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.model import name_of
from hsm_pool.partition.core.regions import exchange
from hsm_pool.partition.regions import messages
from hsm_pool.partition.runtime import peer_reads
from hsm_pool.partition.services.admin.regions import Regions
from tests.support.states import ReplicaState, publish
from tests.unit.partition.core.regions.pair import new_pair, synchronize
from tests.unit.partition.services.admin.partition import call


@pytest.fixture
def extension(partition):
    """The other region. It has updated a key that both regions store."""
    primary, extension = new_pair()
    primary.create("signer")
    synchronize(primary, extension)
    publish(partition.replica, state=primary.state, keys=primary.keys)
    extension.update("signer", enabled=False)
    return extension


@pytest.fixture
def regions(partition, extension):
    partition.region = lambda: Region("east", True, "west", "", "")
    partition.served.internal_operation = lambda name: Operation(name, "")
    return Regions(partition, None)


@pytest.fixture
def peer_can_read(partition, extension, monkeypatch):
    """Make the key's version undecodable on this partition, and return a mock of the query to its peers."""
    name = name_of(extension.version("signer"))
    ReplicaState(partition.replica).apply({name: None})
    monkeypatch.setattr(peer_reads, "failed_reads", lambda _, names: [name] if name in names else [])
    monkeypatch.setattr(peer_reads, "peer_can_read", Mock(return_value=False))
    return peer_reads.peer_can_read


def deliver(regions, sealed):
    return regions.exchange(call("ExchangeChanges", f"client/{LINK_CLIENT}"), sealed)


def test_only_the_link_exchanges_changes(regions, extension):
    with pytest.raises(PermissionDenied):
        regions.exchange(call("ExchangeChanges"), extension.send())
    assert deliver(regions, extension.send()).progressed


def test_the_lag_is_limited(regions):
    regions.set_lag(call("SetRegionLag"), limits.REGION_LAG_SECONDS_MAX)
    with pytest.raises(InvalidField):
        regions.set_lag(call("SetRegionLag"), limits.REGION_LAG_SECONDS_MAX + 1)


@pytest.mark.parametrize("response", [True, None], ids=["readable", "no-response"])
def test_an_update_is_left_to_a_peer_that_may_read_the_version(regions, extension, peer_can_read, response):
    peer_can_read.return_value = response
    with pytest.raises(RegionState):
        deliver(regions, extension.send())
    peer_can_read.return_value = False
    assert deliver(regions, extension.send()).progressed


@pytest.mark.usefixtures("peer_can_read")
def test_an_update_of_an_unreadable_version_must_include_a_copy(regions, extension):
    message = exchange.outgoing(extension.state, extension.record, extension.now_ms)
    without_copy = messages.seal(extension.keys, 1, extension.record, replace(message, versions=()))
    with pytest.raises(RegionState):
        deliver(regions, without_copy)
    assert deliver(regions, extension.send()).progressed
