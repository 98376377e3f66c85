"""What a recovery or purge writes for replication never decides a conflict between users' updates."""

from __future__ import annotations

import contextlib
import random
from dataclasses import replace

import pytest

from hsm_pool import limits
from hsm_pool.errors import MHSMError
from hsm_pool.partition.core.commands import RecoverDeletedObject, UpdateRotationPolicy
from hsm_pool.partition.core.model import KeyOperation, KeyReleasePolicy, RotationPolicy
from tests.support.core_commands import oid
from tests.unit.partition.core.regions.pair import POLICY, chances, new_pair, synchronize

UPDATES = [
    *[{"enabled": False}, {"enabled": True}] * 5,
    *({"expires_ms": number * 10**9} for number in range(2)),
    *({"tags": {"a": value}} for value in "xy"),
    {"key_operations": (KeyOperation.VERIFY,)},
    *({"release_policy": KeyReleasePolicy(POLICY.format(n).encode(), immutable=n == 2)} for n in range(3)),
]


def pair_with_key():
    regions = new_pair()
    regions[0].create("k", exportable=True, release_policy=KeyReleasePolicy(POLICY.format(0).encode()))
    synchronize(*regions)
    return regions


def delete_and_recover(region):
    region.delete("k")
    region.run(RecoverDeletedObject(region.now_ms, oid("k")))


def attributes(region):
    return replace(region.version("k"), version_id="", sealed_material=None), region.key("k").rotation_policy


def run_history(chance, *, has_internal_writes):
    """Return the key's attributes in both regions after each step, and after the last exchange."""
    regions = pair_with_key()
    in_flight = {region: [] for region in regions}
    seen = []
    for _ in range(chance.randrange(40)):
        region, other = chance.sample(regions, 2)
        region.now_ms = other.now_ms = region.now_ms + 1
        match chance.choice(["update", "recover", "send", "receive"] * 5 + ["policy"]):
            case "update":
                with contextlib.suppress(MHSMError):  # an immutable policy
                    region.update("k", **chance.choice(UPDATES))
            case "policy":
                policy = RotationPolicy(time_after_create=chance.choice(["P30D", "P60D"]))
                region.run(UpdateRotationPolicy(region.now_ms, oid("k"), policy))
            case "recover" if has_internal_writes:
                delete_and_recover(region)
            case "send":
                in_flight[other].append(region.send())
            case "receive" if in_flight[region]:
                region.receive(chance.choice(in_flight[region][-2:]))
        seen.append(list(map(attributes, regions)))
    if has_internal_writes and chance.random() < 0.5:
        region, other = chance.sample(regions, 2)
        region.purge("k")
        delete_and_recover(other)
    synchronize(*regions)
    assert regions[0].state.journal() == regions[1].state.journal() == []
    return [*seen, list(map(attributes, regions))]


@pytest.mark.slow
@pytest.mark.longer_with_soak
def test_a_history_has_the_same_result_without_its_recoveries_and_purges(seed, request):
    for chance in chances(seed, request, 60):
        history = chance.random()
        expected = run_history(random.Random(history), has_internal_writes=False)
        assert run_history(random.Random(history), has_internal_writes=True) == expected


@pytest.mark.parametrize("is_settled", [False, True])
def test_a_recovery_does_not_undo_an_enabling(is_settled):
    region, other = pair_with_key()
    region.update("k", enabled=False)
    other.receive(region.send())
    if is_settled:
        synchronize(region, other)
    other.update("k", enabled=True)
    delete_and_recover(region)
    synchronize(region, other)
    assert region.version("k").enabled
    assert other.version("k").enabled


def test_a_purge_does_not_erase_its_regions_disabling():
    region, other = pair_with_key()
    region.update("k", enabled=False)
    region.purge("k")
    delete_and_recover(other)
    synchronize(region, other)
    assert not region.version("k").enabled
    assert not other.version("k").enabled


@pytest.mark.parametrize("in_flight", [1, 1_000])
@pytest.mark.parametrize("delivered", range(5))
def test_a_disabling_survives_both_recoveries_wherever_the_delivery_pauses(delivered, in_flight, monkeypatch):
    monkeypatch.setattr(limits, "REGION_CHANGES_IN_FLIGHT_MAX", in_flight)
    region, other = pair_with_key()
    region.create("before")
    region.update("k", enabled=False)
    region.create("after")
    delete_and_recover(region)
    for _ in range(delivered):
        other.receive(region.send(), changes_max=1)
        region.receive(other.send())
    delete_and_recover(other)
    synchronize(region, other)
    assert not region.version("k").enabled
    assert not other.version("k").enabled
