"""The token issuer serves the administrator's certificate only while that may assign roles."""

from __future__ import annotations

from functools import partial

import pytest

from hsm_pool.client import tokens
from hsm_pool.common.administrator_role import PRINCIPAL, RoleState
from hsm_pool.identity import administrator_check
from hsm_pool.identity.administrator_check import AdministratorCheck, combine
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from tests.support.rest_client import token_of
from tests.support.running_pool import mhsm


def test_g2_a_locked_out_administrator_gets_no_token_or_credential(make_api_pool, officers, tmp_path):
    pool = make_api_pool()
    connection = pool.connection
    token = token_of(pool, "development")["access_token"]  # an inactive pool has no roles yet
    pool.activate(officers, 2)
    with pool.client(token=token) as other:
        (assignment,) = other.list_role_assignments("/", PRINCIPAL)
        other.create_role_assignment(PRINCIPAL, CRYPTO_USER.role_definition_id)
        assert token_of(pool, "alice")["access_token"]
        other.delete_role_assignment(assignment.name)
        for request in (
            partial(tokens.development_token, name="development"),
            partial(tokens.development_token, name="administrator"),
            partial(tokens.principal_credentials, name="alice"),
            partial(tokens.identity_credentials, name="app"),
            partial(tokens.development_attestation, claims={}, keys=[]),
            partial(tokens.set_token_lifetime, seconds=1),
        ):
            with pytest.raises(tokens.AdministratorDenied):
                request(connection)
        done = mhsm("token", "--as=a", f"--output={tmp_path}/a", f"--data-dir={pool.directory}", check=False)
        assert done.returncode == 1
        assert "a role that can assign roles" in done.stderr
        other.create_role_assignment(PRINCIPAL, assignment.role_definition_id)
        assert token_of(pool, "alice")["access_token"]

    pool.down()
    endpoints = [entry.rest_endpoint for entry in connection.partitions]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(administrator_check, "_WAIT_SECONDS", 0.1)
        assert AdministratorCheck(endpoints, connection.client_ca_file)() is RoleState.UNKNOWN


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ("not_enforced not_enforced denied", "denied"),
        ("unknown unknown granted", "granted"),
        ("not_enforced unknown unknown", "unknown"),
        ("unknown not_enforced not_enforced", "not_enforced"),
    ],
)
def test_only_a_majority_can_declare_the_pool_locked(states, expected):
    assert combine(map(RoleState, states.split()), 3) == expected
