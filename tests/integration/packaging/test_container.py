"""The container's command on real processes, driven by the Testcontainers class without a Docker engine.

This covers ``mhsm up --foreground --listen``. test_container_engine.py tests the image itself.
"""

from __future__ import annotations

import http.client
import json
import os
import re
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import cache
from pathlib import Path
from urllib.parse import quote, urlencode, urlsplit

import pytest

pytest.importorskip("azure.keyvault.secrets", reason="Azure's SDK is not installed (scripts/setup azure)")

from azure.keyvault.secrets import SecretClient
from testcontainers.core import container as testcontainers
from testcontainers.core.config import testcontainers_config

from hsm_pool.client.connection import load_connection
from hsm_pool.cloud.routing import routes
from hsm_pool.common.azure.azure_hosts import GRAPH, LOGIN, RESOURCE_MANAGER
from hsm_pool.common.azure.backup_job import JOBS_PATH
from hsm_pool.common.health import starting
from hsm_pool.node.process_control.processes import is_running
from hsm_pool.testing.container import MhsmContainer
from tests.support.local_docker import ADDRESS, LocalDocker
from tests.support.running_pool import ROOT, SECONDS_MIN, mhsm

pytestmark = pytest.mark.pool

EXAMPLE = ROOT / "examples" / "container"
TENANT = "11111111-1111-1111-1111-111111111111"
CLIENT = "22222222-2222-2222-2222-222222222222"
SECRET = "like~Entra/with+symbols"
VARIABLES = {"MHSM_TENANT_ID": TENANT, "MHSM_CLIENT_ID": CLIENT, "MHSM_CLIENT_SECRET": SECRET}


@contextmanager
def local_engine(root: Path) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(testcontainers, "DockerClient", lambda: LocalDocker(root))
        patch.setattr(testcontainers_config, "ryuk_disabled", True)
        yield


@pytest.fixture(scope="module")
def shared_container(tmp_path_factory: pytest.TempPathFactory):
    """A cached function that starts the container."""
    with ExitStack() as stack:

        @cache
        def start() -> MhsmContainer:
            stack.close()
            stack.enter_context(local_engine(tmp_path_factory.mktemp("container")))
            return stack.enter_context(MhsmContainer(seed_file=EXAMPLE / "seed.yaml", env=VARIABLES))

        yield start


@pytest.fixture
def pool(shared_container) -> MhsmContainer:
    """The module's container, or a new one if a test has stopped it."""
    if shared_container().get_wrapped_container().process.poll() is not None:
        shared_container.cache_clear()
    return shared_container()


def data_directory(pool: MhsmContainer) -> Path:
    return pool.get_wrapped_container().root / "pool"


@cache
def trusting(ca_file: str) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=ca_file)


def send(pool: MhsmContainer, host: str, method: str, path: str, body: str = "", **headers: str):
    """Send a request from outside, and return its status and body.

    ``host`` is a name behind the gateway, "gateway", "rest", or "issuer" for the token issuer's own API,
    which a client reaches through the gateway by leaving out the TLS server name.
    """
    gateway, context = urlsplit(pool.proxy_url).netloc, trusting(pool.ca_file)
    if host == "gateway":
        connection = http.client.HTTPConnection(gateway, timeout=SECONDS_MIN)
    elif host == "rest":
        port = pool.get_exposed_port(8443)
        connection = http.client.HTTPSConnection(ADDRESS, port, timeout=SECONDS_MIN, context=context)
    else:
        connection = http.client.HTTPConnection(gateway, timeout=SECONDS_MIN)
        connection.set_tunnel(LOGIN if host == "issuer" else host, 443)
        connection.connect()
        name = "127.0.0.1" if host == "issuer" else host
        connection.sock = context.wrap_socket(connection.sock, server_hostname=name)
        headers["Host"] = name
    with closing(connection):
        connection.request(method, path, body, {name.replace("_", "-"): v for name, v in headers.items()})
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_seed_data_is_loaded_when_the_pool_is_ready(pool: MhsmContainer) -> None:
    client = SecretClient(pool.vault_url("kv1"), pool.credential, **pool.client_options)
    assert client.get_secret("greeting").value == "hello"


def test_an_unchanged_application_needs_only_variables(pool: MhsmContainer) -> None:
    url = pool.create_vault("kv2")
    SecretClient(url, pool.credential, **pool.client_options).set_secret("greeting", "hi")
    variables = {
        **pool.environment,
        "AZURE_KEYVAULT_URL": url,
        "AZURE_TOKEN_CREDENTIALS": "EnvironmentCredential",
    }
    output = subprocess.check_output([sys.executable, EXAMPLE / "app.py"], env=variables, text=True)
    assert output == "hi, run 1\n"
    assert f"  {url}\n" in pool.mhsm("vault", "show", "kv2")


def test_the_grpc_client_uses_the_published_port(pool: MhsmContainer) -> None:
    with pool.grpc_client() as client:
        assert len(client.random_bytes(4)) == 4


def test_readiness_waits_for_mhsm_up(pool: MhsmContainer) -> None:
    assert send(pool, "rest", "GET", "/_mhsm/ready?probe=1") == (200, '{"ready":true}')
    assert send(pool, "rest", "POST", "/_mhsm/ready")[0] == 405
    health = ["python", "-m", "hsm_pool.cli.container", "health"]
    assert pool.get_wrapped_container().exec_run(health, demux=True) == (0, (b"ready\n", None))
    with starting.marked(data_directory(pool)):
        assert send(pool, "kv1.vault.azure.net", "GET", "/_mhsm/ready") == (503, '{"ready":false}')
        assert pool.get_wrapped_container().exec_run(health, demux=True)[0] == 1


def grant(**fields: str) -> str:
    common = {"grant_type": "client_credentials", "client_id": CLIENT}
    return urlencode({**common, "scope": "https://vault.azure.net/.default", "resource": "x", **fields})


ASSERTION = {"client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"}
UNSIGNED = "eyJhbGciOiJub25lIn0.e30."
JWT_HEADER = re.compile(r"eyJ[\w-]*\.")
"""Includes the dot, because a random base64url public key can contain "eyJ"."""
GRANTS = [
    (LOGIN, f"/{TENANT}/oauth2/v2.0/token"),
    (LOGIN, f"/{TENANT}/oauth2/token"),
    ("issuer", "/adfs/oauth2/token"),
]
WITHOUT_SECRET = [
    grant(),
    grant(client_secret=""),
    grant(client_secret=SECRET[:-1]),
    grant(client_secret="development~"),
    grant(client_assertion="", **ASSERTION),
    grant(client_assertion=UNSIGNED, **ASSERTION),
]
SUBSCRIPTION = f"/subscriptions/{TENANT}"
VAULT = f"{SUBSCRIPTION}/resourceGroups/mhsm/providers/Microsoft.KeyVault/vaults/kv1"
HSM = f"{SUBSCRIPTION}/resourceGroups/mhsm/providers/Microsoft.KeyVault/managedHSMs/second"
ENDPOINTS = [
    # host, method, path, body, status
    ("gateway", "GET", "/rejections", "", 403),
    ("gateway", "GET", "/msi/token?resource=x", "", 401),
    ("gateway", "GET", "/msi/token/development?resource=x", "", 401),
    ("gateway", "GET", "/msi/token/../../token?resource=x", "", 401),
    ("gateway", "GET", "/metadata/identity/oauth2/token?resource=x", "", 400),
    ("gateway", "POST", "/credentials", '{"name": "development"}', 400),
    *((host, "POST", path, body, 401) for host, path in GRANTS for body in WITHOUT_SECRET),
    (LOGIN, "GET", f"/{TENANT}/v2.0/.well-known/openid-configuration", "", 200),
    (LOGIN, "GET", f"/{TENANT}/.well-known/openid-configuration", "", 200),
    (LOGIN, "GET", f"/{TENANT}/discovery/v2.0/keys", "", 200),
    (LOGIN, "GET", f"/{TENANT}/discovery/keys", "", 200),
    (LOGIN, "GET", "/common/discovery/instance", "", 200),
    (LOGIN, "GET", f"/{TENANT}/oauth2/v2.0/authorize", "", 400),
    (LOGIN, "GET", "/msi/token?resource=x", "", 404),
    (LOGIN, "POST", "/credentials", '{"name": "development"}', 404),
    ("issuer", "POST", "/token", '{"name": "development"}', 403),
    ("issuer", "POST", "/credentials", '{"name": "development"}', 403),
    ("issuer", "POST", "/token-lifetime", '{"seconds": 1}', 403),
    ("issuer", "POST", "/attestation/token", '{"claims": {}, "keys": []}', 403),
    ("issuer", "POST", JOBS_PATH, "{}", 403),
    ("issuer", "GET", f"{JOBS_PATH}/1", "", 404),
    ("issuer", "GET", "/keys", "", 200),
    ("issuer", "GET", "/attestation/keys", "", 200),
    ("issuer", "GET", "/.well-known/openid-configuration", "", 200),
    ("issuer", "GET", "/adfs/.well-known/openid-configuration", "", 200),
    ("issuer", "GET", "/metadata/endpoints", "", 200),
    ("issuer", "GET", "/subscriptions", "", 200),
    ("issuer", "GET", "/tenants", "", 200),
    ("issuer", "GET", "/v1.0/me", "", 200),
    ("issuer", "GET", "/v1.0/servicePrincipals", "", 200),
    ("issuer", "POST", "/v1.0/directoryObjects/getByIds", "{}", 200),
    # Resource Manager and Graph authenticate before they route.
    (RESOURCE_MANAGER, "GET", "/tenants?api-version=2023-07-01", "", 401),
    (RESOURCE_MANAGER, "GET", f"{SUBSCRIPTION}/resourceGroups?api-version=2023-07-01", "", 401),
    (RESOURCE_MANAGER, "GET", f"{VAULT}?api-version=2023-07-01", "", 401),
    (RESOURCE_MANAGER, "PUT", f"{HSM}?api-version=2023-07-01", "{}", 401),
    (RESOURCE_MANAGER, "GET", "/unknown", "", 401),
    (GRAPH, "GET", "/v1.0/me", "", 401),
    (GRAPH, "GET", "/unknown", "", 401),
    ("kv1.vault.azure.net", "GET", "/secrets/greeting?api-version=7.5", "", 401),
    ("mhsm.managedhsm.azure.net", "GET", "/keys?api-version=7.5", "", 401),
    ("rest", "GET", f"{VAULT}?api-version=2023-07-01", "", 401),
    ("rest", "GET", "/_mhsm/clock", "", 401),
    ("rest", "GET", "/_mhsm/ready", "", 200),
]


def test_no_endpoint_returns_a_token_or_credential_without_a_secret(pool: MhsmContainer) -> None:
    forbidden = (SECRET, "access_token", "PRIVATE KEY", '"d":', "hello")
    wrong = []
    for host, method, path, body, expected in ENDPOINTS:
        for headers in ({}, {"Authorization": f"Bearer {UNSIGNED}", "X_IDENTITY_HEADER": "development"}):
            status, text = send(pool, host, method, path, body, **headers)
            if status != expected or JWT_HEADER.search(text) or any(word in text for word in forbidden):
                wrong.append((host, method, path, body, status))
    assert wrong == []


def test_the_chosen_secret_gets_a_token(pool: MhsmContainer) -> None:
    replies = [send(pool, host, "POST", path, grant(client_secret=SECRET)) for host, path in GRANTS]
    replies.append(send(pool, "gateway", "GET", "/msi/token?resource=x", X_IDENTITY_HEADER=SECRET))
    replies.append(send(pool, "gateway", "GET", f"/msi/token/{quote(SECRET, safe='')}?resource=x"))
    assert all(json.loads(text)["access_token"] for _, text in replies)
    assert send(pool, LOGIN, "POST", GRANTS[0][1], grant(client_secret=SECRET, client_id=TENANT))[0] == 401


def test_the_gateway_forwards_to_no_other_host_even_if_its_table_allows_one(pool: MhsmContainer) -> None:
    file = data_directory(pool) / routes.FILE
    original = file.read_text()
    file.write_text(json.dumps(json.loads(original) | {"allowed_hosts": ["*"]}))
    with socket.create_server(("127.0.0.1", 0)) as other:
        status, text = send(pool, "gateway", "CONNECT", f"127.0.0.1:{other.getsockname()[1]}")
    file.write_text(original)
    assert status == 403
    assert "NO_PROXY" in text


def test_a_second_foreground_command_is_rejected(pool: MhsmContainer) -> None:
    second = mhsm("up", "--foreground", "--data-dir", str(data_directory(pool)), check=False)
    assert second.returncode
    assert "running already" in second.stderr
    assert send(pool, "rest", "GET", "/_mhsm/ready")[0] == 200


def test_a_failed_start_is_reported_with_the_log(tmp_path: Path) -> None:
    with local_engine(tmp_path), pytest.raises(RuntimeError, match=r"(?s)exited.*MHSM_CLIENT_SECRET"):
        MhsmContainer(env={"MHSM_CLIENT_SECRET": "short"}).start()


def test_sigterm_stops_every_process_and_the_log_has_no_secret(pool: MhsmContainer) -> None:
    container, connection = pool.get_wrapped_container(), load_connection(data_directory(pool))
    process_ids = [connection.supervisor_process_id, connection.gateway.process_id]
    process_ids += [number for entry in connection.partitions for number in entry.process_ids.values()]
    assert os.fsencode(SECRET) not in Path(f"/proc/{connection.supervisor_process_id}/environ").read_bytes()
    container.process.terminate()
    assert container.process.wait(SECONDS_MIN) == 0
    assert not any(map(is_running, process_ids))
    log = container.logs().decode()
    assert f"URL: https://{ADDRESS}:{container.ports[8443]}\n" in log
    assert "\npartition-2 | {" in log
    assert log.endswith("the pool is stopped\n")
    assert SECRET not in log
