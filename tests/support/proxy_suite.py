"""A user's test suite with production URLs. It runs in a separate pytest, with mhsm_proxy."""

import asyncio
import http.client
import os
import socket
import subprocess
import sys
from urllib.parse import urlsplit

import pytest
import settings
from azure import identity
from azure.core.exceptions import HttpResponseError
from azure.identity import aio
from azure.keyvault.keys import KeyClient
from azure.keyvault.secrets import SecretClient
from azure.keyvault.secrets.aio import SecretClient as AsyncSecretClient

VAULT = "https://kv1.vault.azure.net"
credentials = pytest.mark.parametrize("kind", ["DefaultAzureCredential", "ManagedIdentityCredential"])


def test_a_secret_is_read_on_import():
    assert settings.PASSWORD == "hunter2"


@credentials
def test_a_synchronous_client(kind):
    keys = KeyClient("https://contoso.managedhsm.azure.net", getattr(identity, kind)())
    assert keys.create_ec_key("signer", hardware_protected=True).id.startswith(keys.vault_url)


@credentials
def test_an_asynchronous_client(kind):
    async def read():
        async with getattr(aio, kind)() as credential, AsyncSecretClient(VAULT, credential) as secrets:
            return (await secrets.get_secret("password")).value

    assert asyncio.run(read()) == "hunter2"


def test_a_child_process():
    program = [sys.executable, "-c", "import settings; print(settings.PASSWORD)"]
    assert subprocess.check_output(program, text=True) == "hunter2\n"


def test_a_mistake():
    """The only test that the summary may name. It uses no fixture."""
    with pytest.raises(HttpResponseError, match="vault-key-types"):
        KeyClient(VAULT, identity.DefaultAzureCredential()).create_oct_key("software")


def test_the_fixtures_have_production_urls(key_vault, managed_hsm, mhsm_calls):
    assert os.environ["AZURE_KEYVAULT_URL"] == key_vault.url == f"https://{key_vault.name}.vault.azure.net"
    SecretClient(key_vault.url, key_vault.credential).set_secret("a", "b")
    assert mhsm_calls.operations() == ["SecretSet"]
    reader = SecretClient(key_vault.url, key_vault.credential_with("Key Vault Secrets User"))
    assert reader.get_secret("a").value == "b"
    with pytest.raises(HttpResponseError, match="ForbiddenByRbac"):
        reader.set_secret("a", "c")
    keys = KeyClient(managed_hsm.url, managed_hsm.credential, connection_verify=managed_hsm.ca_file)
    assert len(keys.get_random_bytes(8)) == 8


@pytest.mark.parametrize("attempt", [1, 2])
def test_a_reset_restores_the_seed(clean_managed_hsm, attempt):
    assert settings.secrets.get_secret("password").value == "hunter2"
    settings.secrets.set_secret("password", "changed")


def test_only_allowed_hosts_are_reached():
    def connect(host):
        with socket.create_server((host, 0)) as server:
            connection = http.client.HTTPConnection(urlsplit(os.environ["HTTPS_PROXY"]).netloc)
            connection.set_tunnel(*server.getsockname())
            connection.connect()
            connection.close()

    with pytest.raises(OSError, match="403"):
        connect("192.0.2.4")
    connect("192.0.2.2")
    connect("192.0.2.3")
