"""A user's test suite for the fixtures that examples/pytest does not use. It runs in a separate pytest.

Tests with "grpc" in their name need the full plugin, and those with "commands" need a pool on this machine.
"""

import asyncio
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone

import pytest
from azure.core.exceptions import HttpResponseError
from azure.identity import DefaultAzureCredential, ManagedIdentityCredential
from azure.keyvault.keys import KeyClient
from azure.keyvault.secrets import SecretClient
from azure.keyvault.secrets.aio import SecretClient as AsyncSecretClient

UTC = timezone.utc  # noqa: UP017 - the suite also runs on Python 3.10


def mhsm(*arguments):
    return subprocess.run(["mhsm", *arguments], capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize("credential", [DefaultAzureCredential, ManagedIdentityCredential])
def test_a_fresh_vault_is_found_through_the_environment(key_vault, credential):
    secrets = SecretClient(os.environ["AZURE_KEYVAULT_URL"], credential())
    assert list(secrets.list_properties_of_secrets()) == []
    assert secrets.set_secret("greeting", "hello").id.startswith(key_vault.url)


@pytest.mark.parametrize("attempt", [1, 2])
def test_grpc_lists_no_vault_of_an_earlier_test(key_vault, managed_hsm, attempt):
    names = [vault.name.removeprefix("vaults/") for vault in managed_hsm.administrator.list_vaults()]
    assert [name for name in names if name != "shared"] == [key_vault.name]
    assert list(managed_hsm.administrator.list_vaults(deleted=True)) == []


def test_the_asynchronous_client(key_vault, managed_hsm):
    async def read():
        options = {"connection_verify": managed_hsm.ca_file}
        async with AsyncSecretClient(key_vault.url, key_vault.credential, **options) as secrets:
            return (await secrets.get_secret("greeting")).value

    key_vault.seed(secrets={"greeting": "hello"})
    assert asyncio.run(read()) == "hello"


def test_commands_use_the_pool_of_the_tests(key_vault):
    key_vault.seed(secrets={"greeting": "hello"})
    assert mhsm("secret", "get", "greeting", "--vault", key_vault.name).strip() == "hello"
    program = (
        "from azure.identity import EnvironmentCredential as C;"
        "from azure.keyvault.secrets import SecretClient;"
        f"print(SecretClient('https://{key_vault.name}.vault.azure.net', C()).get_secret('greeting').value)"
    )
    assert mhsm("run", "--", sys.executable, "-c", program).strip() == "hello"


@pytest.mark.parametrize("attempt", [1, 2])
def test_a_clean_pool_has_only_seeded_data(key_vault, mhsm_seed, managed_hsm, attempt):
    keys = KeyClient(managed_hsm.url, managed_hsm.credential)
    assert list(keys.list_properties_of_keys()) == []
    keys.create_ec_key("left-behind")
    shared = SecretClient(managed_hsm.vault("shared").url, managed_hsm.credential)
    assert shared.get_secret("zip").value == "007"
    shared.set_secret("zip", "changed")
    assert mhsm_seed({"vaults": {"kv1": {"secrets": {"a": "b"}}}}).changed
    assert SecretClient(managed_hsm.vault("kv1").url, managed_hsm.credential).get_secret("a").value == "b"
    SecretClient(key_vault.url, key_vault.credential).set_secret("survives", "the reset")


@pytest.mark.parametrize("attempt", [1, 2])
def test_the_clock_and_faults_do_not_outlast_a_test(key_vault, mhsm_clock, mhsm_faults, attempt):
    secrets = SecretClient(key_vault.url, key_vault.credential, retry_total=0)
    assert secrets.set_secret("a", "b").properties.created_on < datetime.now(UTC) + timedelta(days=1)
    assert mhsm_clock.advance(timedelta(days=400)) > datetime.now(UTC) + timedelta(days=399)
    mhsm_faults.add(status=503, rate=1.0)
    with pytest.raises(HttpResponseError):
        secrets.get_secret("a")


def test_a_failed_over_vault_is_read_only(mhsm_faults, key_vault):
    """The vault is still failed over when its fixture removes it."""
    secrets = SecretClient(key_vault.url, key_vault.credential, retry_total=0)
    mhsm_faults.fail_over(key_vault.name)
    with pytest.raises(HttpResponseError, match="read-only state") as rejected:
        secrets.set_secret("a", "b")
    assert (rejected.value.status_code, rejected.value.error.code) == (503, "ServiceUnavailable")
    mhsm_faults.fail_back(key_vault.name)
    secrets.set_secret("a", "b")
    mhsm_faults.fail_over(key_vault.name)
    assert secrets.get_secret("a").value == "b"


def test_a_grpc_call_is_listed_once(key_vault, managed_hsm, mhsm_calls):
    SecretClient(key_vault.url, key_vault.credential).set_secret("a", "b")
    with managed_hsm.client(partition=1) as client:  # a hedged read would be listed twice
        client.get_secret(f"vaults/{key_vault.name}/secrets/a")
    found = [(call.operation, call.vault, call.name, call.status) for call in mhsm_calls.find()]
    assert found == [("SecretSet", key_vault.name, "a", 200), ("SecretGet", key_vault.name, "a", 200)]
    assert mhsm_calls.find("SecretGet", name="a")[0].caller == "client/application"


def test_calls_are_filtered(key_vault, mhsm_calls):
    SecretClient(key_vault.url, key_vault.credential).set_secret("a", "b")
    assert mhsm_calls.find("SecretSet")[0].record["operationName"] == "SecretSet"
    assert mhsm_calls.find("KeyGet") == []
    for spelling in ("GetSecret", "get_secret"):
        with pytest.raises(ValueError, match="SecretGet"):
            mhsm_calls.find(spelling)

    reader = SecretClient(key_vault.url, key_vault.credential_with("Secrets User", scope="secrets/a"))
    mhsm_calls.clear()
    reader.get_secret("a")
    with pytest.raises(HttpResponseError):
        reader.get_secret("other")
    assert [(call.name, call.status) for call in mhsm_calls.find()] == [("a", 200), ("other", 403)]


def test_events(key_vault, key_vault_events):
    version = SecretClient(key_vault.url, key_vault.credential).set_secret("db", "x").properties.version
    assert key_vault_events.wait("SecretNewVersionCreated", "db")["data"]["Version"] == version


def test_a_wait_does_not_block_other_threads(key_vault, key_vault_events):
    with pytest.raises(TimeoutError, match="no event SecretExpired"):
        key_vault_events.wait("SecretExpired", timeout_seconds=0)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(key_vault_events.wait, "SecretNewVersionCreated", timeout_seconds=60)
        key_vault.seed(secrets={"db": "x"})
    assert waiting.result()["subject"] == "db"


def test_seeds_read_files_of_the_current_directory(mhsm_seed, managed_hsm, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "value.txt").write_text("from a file")
    (tmp_path / "own.yaml").write_text("vaults: {kv1: {secrets: {a: {file: value.txt}}}}")
    changes = mhsm_seed("own.yaml").changes
    assert [(change.kind, change.action) for change in changes] == [
        ("vault", "created"),
        ("secret", "created"),
    ]
    vault = managed_hsm.vault("kv1")
    assert vault.credential is vault.credential
    assert SecretClient(vault.url, vault.credential).get_secret("a").value == "from a file"
    with pytest.raises(Exception, match="cannot read the file") as raised:
        vault.seed(secrets={"b": {"file": tmp_path / "absent"}})
    assert raised.typename == "InvalidSeed"
    (tmp_path / "own.yaml").write_text("vaults:\n  kv1:\n    secrets:\n      b: abc #def\n")
    with pytest.warns(UserWarning, match="own.yaml"):
        mhsm_seed(tmp_path / "own.yaml")


def test_continuous_faults(managed_hsm_chaos):
    with pytest.raises(KeyError), managed_hsm_chaos.inject_faults("kill-partition", every_seconds=600):
        raise KeyError
    with managed_hsm_chaos.inject_faults("kill-partition", every_seconds=1, fail_on_miss=False) as faults:
        while not faults:
            time.sleep(0.1)
    assert {fault.name for fault in faults} == {"kill-partition"}


def test_a_mistake(key_vault, pytestconfig):
    """The only test that the summary may name."""
    keys = KeyClient(key_vault.url, key_vault.credential)
    if pytestconfig.getoption("mhsm_no_strict"):
        keys.create_oct_key("software")
    else:
        with pytest.raises(HttpResponseError, match="vault-key-types"):
            keys.create_oct_key("software")


def loopback_only(event, arguments):
    """Fail before the test process resolves or connects to any other host."""
    if event == "socket.getaddrinfo":
        assert arguments[0] in {"127.0.0.1", "localhost"}, arguments
    elif event == "socket.connect" and arguments[0].family != socket.AF_UNIX:
        assert arguments[1][0] in {"127.0.0.1", "::1"}, arguments


sys.addaudithook(loopback_only)
