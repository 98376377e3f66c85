"""Properties of two regions under random schedules with rollbacks, a lag and scheduled purges."""

from __future__ import annotations

import contextlib

import pytest

from hsm_pool import limits
from hsm_pool.errors import MHSMError
from hsm_pool.partition.core.commands import (
    EnablePurgeProtection,
    PurgeDueObject,
    RecoverDeletedObject,
    SetRegionLag,
)
from hsm_pool.partition.core.model import REFILL
from hsm_pool.partition.core.objects.rotation import DAY_MS
from tests.support.core_commands import oid
from tests.unit.partition.core.regions.pair import chances, new_pair, synchronize
from tests.unit.partition.core.regions.schedules import Link, Workload

pytestmark = [pytest.mark.slow, pytest.mark.longer_with_soak]

LAG_MS = 6_000


def test_regions_agree_after_a_rollback(seed, request):
    """Guarantee G6 across regions. The region that was not rolled back loses no version."""
    for chance in chances(seed, request, 40):
        regions = new_pair()
        behind, other = chance.sample(regions, 2)
        workloads = {region: Workload(chance) for region in regions}
        link = Link(chance, *regions)
        for region in regions:
            region.run(SetRegionLag(chance.choice([0, 0, 2_000])))
        copy_at, restore_at = sorted(chance.sample(range(60), 2))
        for step in range(80):
            if step == copy_at:
                disks = behind.state
            elif step == restore_at:
                behind.state = disks
                for _ in range(chance.randrange(8)):
                    workloads[behind].request(behind)
            elif chance.random() < 0.3:
                region = chance.choice(regions)
                workloads[region].request(region)
            else:
                link.step()
        for region in regions:
            region.now_ms += 10_000
        synchronize(*regions)

        assert behind.contents() == other.contents()
        assert not behind.state.get(REFILL)
        assert behind.state.journal() == other.state.journal() == []
        for name, version_id in workloads[other].created - workloads[other].purged - workloads[behind].purged:
            assert version_id in other.key(name).version_ids


@pytest.mark.parametrize("in_flight", [1_000, 2])
def test_each_change_takes_effect_within_the_lag(in_flight, seed, request, monkeypatch):
    """It takes exactly the lag, unless the journal has no room for overwritten values."""
    monkeypatch.setattr(limits, "REGION_CHANGES_IN_FLIGHT_MAX", in_flight)
    for chance in chances(seed, request, 5):
        source, target = chance.sample(new_pair(), 2)
        for name in "ab":
            source.create(name, tags={"step": "-1"})
        synchronize(source, target)
        source.run(SetRegionLag(LAG_MS))
        updates = []
        for step in range(25):
            name = chance.choice("aab")
            source.update(name, tags={"step": str(step)})
            updates.append((source.now_ms + LAG_MS, name, step))
            source.now_ms += chance.randrange(6) * 1_000
            synchronize(source, target)
            due = {"a": -1, "b": -1} | {key: number for at, key, number in updates if at <= source.now_ms}
            arrived = {key: int(target.version(key).tags["step"]) for key in due}
            assert all(arrived[key] >= due[key] for key in due)
            assert arrived == due or in_flight == 2


def test_no_scheduled_purge_destroys_a_key_that_was_recovered_unseen(seed, request):
    """Guarantee G1 across regions."""
    outcomes = set()
    for chance in chances(seed, request, 40):
        regions = primary, extension = new_pair()
        link = Link(chance, *regions)
        primary.run(EnablePurgeProtection())
        versions = primary.create("k"), primary.create("k")
        primary.delete("k")
        synchronize(*regions)
        extension.run(SetRegionLag(chance.choice([0, LAG_MS])))
        recovery = 0
        seen_by_purge = None
        for step in range(25):
            region = chance.choice(regions)
            action = chance.choice(["recover", "delete", "update", "purge", "link", "link", "link"])
            with contextlib.suppress(MHSMError):
                if action == "recover":
                    region.run(RecoverDeletedObject(region.now_ms, oid("k")))
                    if region is extension:
                        recovery = extension.record.written
                elif action == "delete":
                    region.delete("k")
                elif action == "update":
                    region.update("k", tags={"step": str(step)})
                elif action == "purge":
                    primary.now_ms = extension.now_ms = primary.now_ms + 91 * DAY_MS
                    primary.run(PurgeDueObject(primary.now_ms, oid("k")))
                    seen_by_purge = primary.record.received
                else:
                    link.step()
        extension.now_ms += LAG_MS
        synchronize(*regions)

        assert primary.contents() == extension.contents()
        survives = seen_by_purge is None or seen_by_purge < recovery
        assert bool(primary.key("k")) == survives
        assert not survives or primary.key("k").version_ids == versions
        outcomes.add(survives)
    assert outcomes == {True, False}
