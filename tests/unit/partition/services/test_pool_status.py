"""Which partition listens on the shared port while the pool is activated or unlocked."""

from types import SimpleNamespace

import pytest

from hsm_pool import limits
from hsm_pool.errors import Cause
from hsm_pool.partition.core.state import State
from hsm_pool.partition.runtime.status import PartitionState, Status
from hsm_pool.partition.services.admin import pool

INACTIVE = Status(PartitionState.PROVISIONED)
LOCKED = Status(PartitionState.LOCKED, locked_cause=Cause.NOBODY_HOLDS_KEYS)
HEALING = Status(PartitionState.HEALING)
QUARANTINED = Status(PartitionState.QUARANTINED)


def serving(*, leased, disputed=False):
    snapshot = SimpleNamespace(state=State())
    replica = SimpleNamespace(
        clock=SimpleNamespace(is_disputed=lambda: disputed),
        snapshot=snapshot,
        lease=SimpleNamespace(drained=False, is_available=lambda: leased),
    )
    return Status(PartitionState.SERVING, runtime=SimpleNamespace(replica=replica))


NO_LEASE, LEASED = serving(leased=False), serving(leased=True)


@pytest.fixture
def observe(tmp_path, monkeypatch):
    """Return a function that takes a partition through statuses, and reports how it treats requests."""

    def observe(*statuses, index=0, seconds_apart=0.25):
        settings = SimpleNamespace(index=index, data_directory=tmp_path / "nodes" / str(index) / "partition")
        partition = SimpleNamespace(settings=settings)
        service, seen = pool.PoolStatus(partition, None), []
        monkeypatch.setattr(pool, "boot_time", lambda: 100 + seconds_apart * len(seen))
        for status in statuses:
            partition.status = status
            accepts = service.accepts_pool_requests()
            seen.append("closed" if not accepts else "ready" if service.is_ready() else "open")
        return seen

    return observe


@pytest.mark.parametrize("before", [INACTIVE, LOCKED], ids=["activation", "unlock"])
def test_the_port_stays_open_until_the_first_lease(observe, before):
    assert observe(before, HEALING, NO_LEASE, LEASED, NO_LEASE) == ["open", "open", "open", "ready", "closed"]
    assert observe(before, HEALING, NO_LEASE, LEASED, index=1) == ["closed", "closed", "closed", "ready"]


def test_a_partition_whose_clock_is_disputed_is_not_ready(observe):
    assert observe(serving(leased=True, disputed=True), LEASED) == ["open", "ready"]


def test_the_port_closes_if_no_lease_arrives(observe):
    assert observe(INACTIVE, NO_LEASE, seconds_apart=limits.LEASE_SECONDS) == ["open", "closed"]
    assert observe(INACTIVE, QUARANTINED) == ["open", "closed"]


def test_a_restarted_partition_leaves_the_port_to_its_peers_until_it_has_a_lease(observe):
    assert observe(HEALING, NO_LEASE, LEASED) == ["closed", "closed", "ready"]
