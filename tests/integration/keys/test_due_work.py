"""Scheduled key work on a real pool with shifted clocks: rotation, purge, purge protection (G1)."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from typing import Any

import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.errors import DeletedKeyNotFound, KeyNotFound, PurgeProtected, RotationPolicyMissing
from hsm_pool.partition.audit import query
from hsm_pool.tools.chaos.moved_clock import MovedClock, moved_clock
from mhsm.keys.v1 import keys_pb2
from tests.support.running_pool import RunningPool, TestOfficer, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow]

EC: dict[str, Any] = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}
DAY_MS = 24 * 3600 * 1000
PASSES_SECONDS = 3.0
"""Several scheduler passes: work that was not done in this time is not about to be done."""


@pytest.fixture(scope="module")
def clock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MovedClock]:
    with moved_clock(tmp_path_factory.mktemp("clock") / "moved") as moved:
        yield moved


@pytest.fixture(scope="module")
def pool(
    clock: MovedClock, make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> Iterator[RunningPool]:
    """A pool with purge protection and the shortest retention."""
    del clock
    pool = make_pool(attended=True, options=("--recoverable-days", "7", "--purge-protection"))
    pool.activate(officers, 2)
    yield pool
    pool.down()


def versions(client: Pool, key_id: str) -> list[keys_pb2.Key]:
    return list(client.list_key_versions(f"keys/{key_id}"))


def gone(client: Pool, key_id: str) -> bool:
    try:
        client.get_deleted_key(f"keys/{key_id}")
    except DeletedKeyNotFound:
        return True
    return False


def recorded(pool: RunningPool, index: int, operation: str, key_id: str) -> list[dict[str, Any]]:
    """Return a partition's audit records of successful runs of an operation on a key."""
    directory = pool.directory / f"nodes/{index}/audit"
    found = [json.loads(record) for _, record in query.records_from(directory, 0)]
    return [
        entry
        for entry in found
        if entry["operationName"] == operation
        and entry["properties"].get("keyName") == key_id
        and entry["resultType"] == "Success"
    ]


def not_fresh(pool: RunningPool, index: int) -> bool:
    status = pool.status(index)
    return status is not None and not status.fresh


def passed(seconds: float) -> Callable[[], bool]:
    """Return a predicate that is true after this many seconds, to check that nothing happens meanwhile."""
    end = datetime.now(UTC).timestamp() + seconds
    return lambda: datetime.now(UTC).timestamp() > end


def test_a_key_is_rotated_on_demand_once_it_has_a_policy(pool: RunningPool) -> None:
    """As in Azure Managed HSM, a policy is required; the new version gets the policy's lifetime."""
    with pool.client() as client:
        client.create_key("by-hand", **EC, tags={"x": "1"})
        with pytest.raises(RotationPolicyMissing):
            client.rotate_key("keys/by-hand")
        assert client.get_key_rotation_policy("keys/by-hand") == keys_pb2.KeyRotationPolicy()
        set_to = client.update_key_rotation_policy("keys/by-hand", expiry_time="P90D")
        assert (set_to.expiry_time, list(set_to.lifetime_actions)) == ("P90D", [])
        request_id = str(uuid.uuid4())
        new = client.rotate_key("keys/by-hand", request_id)
        assert client.rotate_key("keys/by-hand", request_id) == new
        old, newest = versions(client, "by-hand")
        assert newest == new
        assert (new.public_key_der != old.public_key_der, dict(new.tags)) == (True, {"x": "1"})
        lifetime_ms = new.attributes.expires.ToMilliseconds() - new.attributes.created.ToMilliseconds()
        assert lifetime_ms == 90 * DAY_MS
        assert list(new.key_operations) == list(old.key_operations)
        # The partition that serves a retry creates no version, and audits the existing one.
        records = [record for index in range(3) for record in recorded(pool, index, "KeyRotate", "by-hand")]
        assert {record["properties"]["keyVersion"] for record in records} == {new.name.rpartition("/")[2]}
        assert [record for record in records if "sequence" not in record["properties"]], "none of the repeat"


@pytest.mark.parametrize(
    "kind",
    [
        {"key_type": keys_pb2.KEY_TYPE_RSA, "size_bits": 2048, "public_exponent": 3},
        {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P521},
        {"key_type": keys_pb2.KEY_TYPE_OCT, "size_bits": 192},
        {"key_type": keys_pb2.KEY_TYPE_AKP, "size_bits": 10_496},
    ],
    ids=["RSA", "EC", "oct", "AKP"],
)
def test_every_kind_of_key_rotates_to_its_own_kind(pool: RunningPool, kind: dict[str, Any]) -> None:
    key_id = f"kind-{kind['key_type']}"
    with pool.client() as client:
        old = client.create_key(key_id, **kind)
        client.update_key_rotation_policy(f"keys/{key_id}", time_after_create="P28D")
        new = client.rotate_key(f"keys/{key_id}")
    assert (new.key_type, new.curve, new.size_bits) == (old.key_type, old.curve, old.size_bits)
    assert len(new.public_key_der) - len(old.public_key_der) in {-1, 0, 1}, "with the same public exponent"
    assert new.name != old.name


def test_purge_protection_is_enforced_for_every_caller(pool: RunningPool) -> None:
    """It holds on every partition and in the CLI; the recovery level is Azure's CustomizedRecoverable."""
    with pool.client() as client:
        created = client.create_key("protected", **EC)
        assert created.attributes.recovery_level == keys_pb2.RECOVERY_LEVEL_CUSTOMIZED_RECOVERABLE
        assert created.attributes.recoverable_days == 7
        client.delete_key("keys/protected")
    for index in range(3):
        with pool.client(partition=index) as one, pytest.raises(PurgeProtected):
            one.purge_deleted_key("keys/protected")
    data = ("--data-dir", str(pool.directory))
    refused = mhsm("key", "purge", "protected", "--yes", *data, check=False)
    assert refused.returncode == 1
    assert "purge protection is on" in refused.stderr
    assert "next: mhsm key show-deleted protected" in refused.stderr
    with pool.client() as client:
        assert client.recover_deleted_key("keys/protected") == created


@pytest.mark.full
def test_one_fast_clock_triggers_no_early_rotation_or_purge(pool: RunningPool, clock: MovedClock) -> None:
    """G1: a partition whose clock is a year ahead purges and rotates nothing; nor does it serve."""
    with pool.client() as client:
        for key_id in ("early", "not-yet"):
            client.create_key(key_id, **EC)
        client.update_key_rotation_policy("keys/early", time_after_create="P28D")
        client.delete_key("keys/not-yet")
    for index in (0, 2):  # the holder of the housekeeping role, and another one
        clock.move(365 * DAY_MS, partition=index)
        try:
            until(partial(not_fresh, pool, index), 20, "it is not fresh")
            until(passed(PASSES_SECONDS), 60, "some passes")
            with pool.client() as client:
                assert len(versions(client, "early")) == 1
                assert not gone(client, "not-yet")
                with pytest.raises(PurgeProtected):
                    client.purge_deleted_key("keys/not-yet")
        finally:
            clock.move(0, partition=index)
        pool.await_states(["SERVING"] * 3)
    with pool.client() as client:
        client.recover_deleted_key("keys/not-yet")
        client.update_key_rotation_policy("keys/early")


def test_scheduled_work_runs_once_and_only_when_due(pool: RunningPool, clock: MovedClock) -> None:
    """G1: when due, one partition rotates a key and purges a deleted one; all partitions see both."""
    with pool.client() as client:
        for key_id in ("turning", "lasting", "ending", "rescued", "disabled"):
            client.create_key(key_id, **EC)
        for key_id in ("turning", "disabled"):
            client.update_key_rotation_policy(f"keys/{key_id}", time_after_create="P28D", expiry_time="P90D")
        client.update_key_rotation_policy("keys/lasting", time_after_create="P90D")
        client.update_key("keys/disabled", key_attributes=keys_pb2.KeyAttributes(enabled=False))
        for key_id in ("ending", "rescued"):
            client.delete_key(f"keys/{key_id}")
        clock.move(6 * DAY_MS)
        pool.await_states(["SERVING"] * 3)
        until(passed(PASSES_SECONDS), 60, "some passes")
        assert not gone(client, "ending")
        client.recover_deleted_key("keys/rescued")
        clock.move(29 * DAY_MS)
        until(lambda: gone(client, "ending"), 60, "the deleted key is purged")
        until(lambda: len(versions(client, "turning")) == 2, 60, "the key is rotated")
        until(passed(PASSES_SECONDS), 60, "some more passes")
    for index in range(3):
        with pool.client(partition=index) as one:
            counts = {k: len(versions(one, k)) for k in ("turning", "lasting", "rescued", "disabled")}
            assert counts == {"turning": 2, "lasting": 1, "rescued": 1, "disabled": 1}
            with pytest.raises(KeyNotFound):
                one.get_key("keys/ending")
            old, new = versions(one, "turning")
            born = new.attributes.created.ToMilliseconds()
            assert born - old.attributes.created.ToMilliseconds() >= 28 * DAY_MS
            assert new.attributes.expires.ToMilliseconds() == born + 90 * DAY_MS
        for operation, key_id in (("KeyRotateIfDue", "turning"), ("KeyPurge", "ending")):
            (record,) = recorded(pool, index, operation, key_id)
            assert "/partition/" in record["identity"], "no client requested it"


@pytest.mark.full
def test_the_rotation_commands(pool: RunningPool) -> None:
    """The commands work with text and --json output; an error suggests the next step (G8)."""
    data = ("--data-dir", str(pool.directory))
    mhsm("key", "create", "told", "--type", "EC", "--curve", "P-256", *data)
    refused = mhsm("key", "rotate", "told", *data, check=False)
    assert refused.returncode == 1
    assert "next: mhsm key rotation-policy update told" in refused.stderr
    shown = mhsm("key", "rotation-policy", "show", "told", *data).stdout
    assert shown.strip() == "keys/told has no rotation policy"
    policy = ("--time-before-expiry", "P30D", "--expiry-time", "P1Y")
    updated = mhsm("key", "rotation-policy", "update", "told", *policy, *data).stdout
    assert updated.splitlines()[1:] == ["  rotated P30D before expiry", "  a new version expires after P1Y"]
    as_json = mhsm("key", "rotation-policy", "show", "told", "--json", *data).stdout
    assert '"timeBeforeExpiry": "P30D"' in as_json
    assert '"expiryTime": "P1Y"' in as_json
    assert "created keys/told/versions/" in mhsm("key", "rotate", "told", *data).stdout
    removed = mhsm("key", "rotation-policy", "update", "told", "--remove", *data).stdout
    assert removed.strip() == "keys/told has no rotation policy"
    for wrong in ((), ("--remove", "--expiry-time", "P90D"), ("--time-after-create", "P90D", *policy)):
        assert mhsm("key", "rotation-policy", "update", "told", *wrong, *data, check=False).returncode == 2
    short = mhsm("key", "rotation-policy", "update", "told", "--expiry-time", "P1D", *data, check=False)
    assert (short.returncode, "at least 28 days" in short.stderr) == (1, True)
    other = mhsm("up", "--purge-protection", *data, "--json")
    assert '"already_running": true' in other.stdout
