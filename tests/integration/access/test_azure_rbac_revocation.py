"""G2 for roles that vaults inherit from their resource group."""

from __future__ import annotations

import http.client
import ssl
from contextlib import closing

import pytest

from tests.support.azure_rbac import SECRETS_USER, Principal, new_group
from tests.support.running_pool import RunningPool
from tests.support.vault_client import body_of

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]
PAUSED = 2


def test_a_removed_group_role_is_used_by_no_partition(pool: RunningPool) -> None:
    admin, user, group = Principal(pool, "development"), Principal(pool), new_group()
    vault = admin.new_vault(group)
    assignment = admin.grant(user, SECRETS_USER, group)
    assert all(user.reads(vault, partition=index) for index in range(3)), "each partition caches its decision"

    context = ssl.create_default_context(cafile=pool.connection.client_ca_file)
    port = user.rest.at(PAUSED).port
    headers = {**user.rest.authorization, "Host": f"{user.data(vault).vault}.vault.localhost"}
    with closing(http.client.HTTPSConnection("localhost", port, timeout=60, context=context)) as queued:
        queued.connect()
        with pool.paused(PAUSED, "partition"):
            admin("DELETE", assignment)  # 204 if it was retried
            assert not any(user.reads(vault, partition=index) for index in range(PAUSED))
            queued.request("GET", "/secrets/db?api-version=7.5", headers=headers)
        assert queued.getresponse().status in {403, 503}, "the first request after the pause"
    assert not user.reads(vault, partition=PAUSED)
    body_of(admin.data(vault, PAUSED)("GET", "/secrets/db"))
    pool.await_states(["SERVING"] * 3)
