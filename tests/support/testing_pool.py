"""Restores the testing pool that several test modules share."""

from __future__ import annotations

from hsm_pool.client.builders.testing_calls import set_baseline
from tests.support.gateway_client import MANAGEMENT, GatewayClient
from tests.support.running_pool import RunningPool, until

_BUILT_IN_GROUPS = {"mhsm", "vaults"}


def reset(pool: RunningPool) -> None:
    """Empty a testing pool, including the baselines and resource groups that ``mhsm reset`` keeps."""
    owner = GatewayClient(pool.directory)
    assert owner.call("DELETE", f"{MANAGEMENT}/_mhsm/baseline").status == 200
    with pool.client("administrator") as administrator:
        administrator.call(set_baseline((), (), (), replace=True))
        administrator.reset()

    def groups() -> set[str]:
        listed = owner.call("GET", f"{owner.subscription}/resourceGroups").value["value"]
        return {group["name"] for group in listed} - _BUILT_IN_GROUPS

    for name in groups():
        assert owner.call("DELETE", f"{owner.subscription}/resourceGroups/{name}").status in {200, 202}
    until(lambda: not groups(), 60, "the deletion of the resource groups")
