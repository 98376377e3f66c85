"""mhsm up --testing, mhsm clock and mhsm fault on real processes."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from hsm_pool.errors import VaultReadOnly
from tests.selection import full_only
from tests.support.rest_client import RestClient
from tests.support.running_pool import RunningPool, TestOfficer, mhsm

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("testing")]


def run(pool: RunningPool, command: str) -> str:
    return mhsm(*command.split(), "--data-dir", str(pool.directory)).stdout


def document(pool: RunningPool, command: str) -> Any:
    return json.loads(run(pool, f"{command} --json"))


@pytest.mark.parametrize("restart", [False, full_only(True)], ids=["running", "restarted"])
def test_the_clock_and_faults_hold_at_every_partition(testing_pool: RunningPool, restart: bool) -> None:
    pool = testing_pool
    with pool.client() as user:
        user.create_key("rotated", key_type="EC", curve="P-256")
        user.update_key_rotation_policy("keys/rotated", time_after_create="P30D")
        assert "(31d ahead of real time)" in run(pool, "clock advance 31d")
        assert len(list(user.list_key_versions("keys/rotated"))) == 2
    added = document(pool, "fault add --status 429 --count 2 --retry-after 1 --operation ListRoleDefinitions")
    roles = "/providers/Microsoft.Authorization/roleDefinitions"
    assert RestClient(pool).call("GET", roles).status == 429

    if restart:
        pool.down()
        pool.up()
        pool.await_states(["SERVING"] * 3)

    assert "the clock is 31d ahead; active faults: 1" in run(pool, "status")
    assert document(pool, "clock show")["offset_seconds"] == 31 * 86_400
    rest = RestClient(pool, partition=2)
    assert [rest.call("GET", roles).status for _ in range(2)] == [429, 200]
    assert "2 of 2" in run(pool, "fault list")
    over_http = rest.call("GET", "/_mhsm/faults", version="").value
    assert document(pool, "fault clear") == over_http == {"faults": [added | {"matched": 2, "injected": 2}]}


def test_a_vault_is_read_only_at_every_partition_until_it_fails_back(testing_pool: RunningPool) -> None:
    secret = "vaults/standby/secrets/db"
    with testing_pool.client("administrator") as administrator:
        administrator.create_vault("standby", administrators=["client/administrator"])
        stored = administrator.set_secret(secret, "first")
        run(testing_pool, "vault failover standby")
        for index in range(3):
            with testing_pool.client("administrator", partition=index) as client:
                assert client.get_secret(secret).value == b"first"
                with pytest.raises(VaultReadOnly):
                    client.set_secret(secret, "second")
        run(testing_pool, "vault failback standby")
        assert administrator.set_secret(secret, "second").name != stored.name


@pytest.mark.full
def test_an_existing_pool_cannot_become_a_testing_pool(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> None:
    pool = make_pool(attended=False)
    pool.activate(officers, 2)
    pool.down()
    rejected = mhsm("up", "--testing", "--data-dir", str(pool.directory), check=False)
    assert rejected.returncode == 1
    assert "--testing: this pool was created without it" in rejected.stderr

    for file in pool.directory.glob("nodes/*/partition.json"):
        file.write_text(json.dumps(json.loads(file.read_text()) | {"testing": True}))
    pool.up()
    pool.await_states(["SERVING"] * 3)

    assert document(pool, "status")["testing"] is False
    rejected = mhsm("clock", "advance", "1d", "--json", "--data-dir", str(pool.directory), check=False)
    assert json.loads(rejected.stderr)["error"]["reason"] == "NOT_TESTING_POOL"
