"""A renewed client keeps its roles; the readiness probe follows the state of a partition."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

import pytest
from click.testing import CliRunner

from hsm_pool.cli.access.client_commands import client_group
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.node import readiness
from hsm_pool.node.provisioning.pki import Authority
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import TestOfficer, until

pytestmark = pytest.mark.slow


def test_a_client_whose_certificate_expired_works_again_with_its_role(api_pool: InProcessPool) -> None:
    directory = api_pool.directory
    with api_pool.client("administrator") as administrator:
        administrator.create_role_assignment("client/reports", CRYPTO_USER.role_definition_id)
    authority = Authority.load(*((directory / f"pki/client-ca.{end}").read_bytes() for end in ("crt", "key")))
    uri = f"spiffe://{api_pool.connection.pool_id}/client/reports"
    for end, pem in zip(("crt", "key"), authority.issue(uri, validity=timedelta(minutes=-1)), strict=True):
        (directory / f"clients/reports.{end}").write_bytes(pem)
    with pytest.raises(PoolUnreachable, match="mhsm client renew reports"):
        api_pool.client("reports")
    assert CliRunner().invoke(client_group, ["renew", "reports", "--data-dir", str(directory)]).exit_code == 0
    with api_pool.client("reports") as reports:
        assert list(reports.list_keys()) == []


def test_a_pool_is_ready_only_after_activation(
    make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer]
) -> None:
    pool = make_api_pool()
    assert readiness.problems(pool.directory) == [f"partition {index} is provisioned" for index in range(3)]
    pool.activate(officers[:3], 2)
    until(lambda: not readiness.problems(pool.directory), 60, "ready")
    assert "is not running" in readiness.problems(pool.directory / "nosuch")[0]


@pytest.mark.parametrize(
    ("state", "lease", "problem"),
    [
        ("serving", 2.5, ""),
        ("serving", 0.0, "has no lease"),
        ("locked", 0.0, "is locked"),
        ("drained", 2.5, "is drained"),
        ("", 2.5, "reports no state"),
    ],
)
def test_only_a_serving_partition_with_a_lease_is_ready(state: str, lease: float, problem: str) -> None:
    names = ("locked", "serving", "drained")
    lines = [f'mhsm_partition_state{{state="{name}"}} {float(name == state)}' for name in names]
    assert readiness.problem_in("\n".join([*lines, f"mhsm_lease_remaining_seconds {lease}"])) == problem
