"""A user's tests that must pass with both plugins, under every clock, under tox and behind a proxy.

test_adoption.py runs them in a separate pytest. The variable CLOCKS lists the clocks to use.
"""

import asyncio
import dataclasses
import os
import pickle
import sys
import time
from contextlib import nullcontext
from datetime import timedelta

import pytest
import requests
from async_credential import AsyncCredential
from azure.core.exceptions import HttpResponseError
from azure.identity import ClientSecretCredential, DefaultAzureCredential, ManagedIdentityCredential
from azure.keyvault.secrets import SecretClient
from azure.keyvault.secrets.aio import SecretClient as AsyncSecretClient
from replaced_clocks import replaced_clock

CLOCKS = os.environ.get("CLOCKS", "real").split()


def use_clock(name):
    return nullcontext() if name == "real" else replaced_clock(name)


@pytest.fixture(scope="session", autouse=True)
def _pool_under_first_clock(request):
    with use_clock(CLOCKS[0]):
        request.getfixturevalue("managed_hsm")
    assert ("hsm_pool" in sys.modules) == (os.environ["PLUGIN"] == "full")


@pytest.fixture(autouse=True, params=CLOCKS)
def _clock(request):
    """Unlike a decorator, this also covers the setup and teardown of the other fixtures."""
    with use_clock(request.param):
        yield


def test_seeds_roles_and_calls(key_vault, mhsm_calls):
    key_vault.seed(secrets={"a": "1"}, keys={"k": "EC"})
    reader = SecretClient(key_vault.url, key_vault.credential_with("Secrets User", scope="secrets/a"))
    mhsm_calls.clear()
    assert [reader.get_secret("a").value for _ in range(2)] == ["1", "1"]
    with pytest.raises(HttpResponseError, match="ForbiddenByRbac"):
        reader.get_secret("b")

    first, second, denied = mhsm_calls.find()
    assert (first.operation, first.status, denied.status) == ("SecretGet", 200, 403)
    assert first == second != denied
    assert len({first, second, denied}) == 2
    assert repr(first).startswith("AuditedCall(operation='SecretGet', ")
    assert dataclasses.replace(first, name="b", status=403) == denied
    with pytest.raises(dataclasses.FrozenInstanceError):
        first.status = 0


def test_expiry_events_and_faults(key_vault, key_vault_events, mhsm_clock, mhsm_faults, mhsm_seed):
    secret = {"value": "1", "expires": mhsm_clock.now() + timedelta(days=60)}
    applied = mhsm_seed({"vaults": {key_vault.name: {"secrets": {"a": secret}}}})
    assert applied.changed
    assert pickle.loads(pickle.dumps(applied.changes)) == applied.changes  # noqa: S301
    with pytest.raises(TimeoutError):
        key_vault_events.wait("SecretExpired", timeout_seconds=0.05)
    mhsm_clock.advance("61d")
    assert key_vault_events.wait("SecretExpired")["subject"] == "a"

    mhsm_faults.add(status=503, rate=1.0)
    with pytest.raises(HttpResponseError):
        SecretClient(key_vault.url, key_vault.credential, retry_total=0).get_secret("a")
    assert mhsm_faults.injected() == 1


def test_credentials(key_vault, pytestconfig):
    fixed = map(pytestconfig.getini, ("mhsm_client_id", "mhsm_client_secret"))
    tenant = "dummy-tenant" if pytestconfig.getini("mhsm_proxy") else os.environ["AZURE_TENANT_ID"]
    for credential in (
        DefaultAzureCredential(),
        ManagedIdentityCredential(),
        ClientSecretCredential(tenant, *fixed),
    ):
        assert SecretClient(key_vault.url, credential).set_secret("a", "1").value == "1"


def test_an_asynchronous_client(key_vault, managed_hsm):
    async def write(credential):
        async with AsyncSecretClient(
            key_vault.url, credential, connection_verify=managed_hsm.ca_file
        ) as secrets:
            return (await secrets.set_secret("a", "1")).value

    for credential in (key_vault.credential, key_vault.credential_with("Secrets Officer")):
        assert asyncio.run(write(AsyncCredential(credential))) == "1"


def test_chaos(managed_hsm_chaos, mhsm_regions):
    assert mhsm_regions.status().regions == ()
    with managed_hsm_chaos.inject_faults("kill-partition", every_seconds=3000, fail_on_miss=False) as faults:
        assert isinstance(faults, list)
        assert faults == []
    with managed_hsm_chaos.inject_faults("kill-partition", every_seconds=0.5, fail_on_miss=False) as faults:
        while faults == []:
            time.sleep(0.05)
        fault = faults[0]
    assert fault.recovered > fault.began
    assert fault.had_victims
    with managed_hsm_chaos.hold("kill-partition", partition=1) as partitions:
        assert partitions == (1,)


def test_company_services():
    assert requests.get(os.environ["OUTSIDE_URL"], timeout=30).text == "proxied"
    assert requests.get(os.environ["INTERNAL_URL"], timeout=30).text == "direct"
