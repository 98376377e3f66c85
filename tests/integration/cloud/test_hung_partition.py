"""A REST client without a timeout, such as Azure's Go SDK, recovers from a partition that hangs."""

from __future__ import annotations

import json
import subprocess
import sys
import time

import pytest

from tests.support.gateway_client import GatewayClient
from tests.support.kernel import needs_mounts
from tests.support.running_pool import PoolAccess, mhsm
from tests.support.second_hsm import SecondHsm

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

CLIENT = """
import http.client, json, os, sys, time
from concurrent.futures import ThreadPoolExecutor

def connect(host, route):
    if route == "direct":
        return http.client.HTTPSConnection(host, timeout=60)
    connection = http.client.HTTPSConnection(os.environ["HTTPS_PROXY"].removeprefix("http://"), timeout=60)
    connection.set_tunnel(host, 443)
    return connection

def get(connection):
    connection.request("GET", "/keys?api-version=7.5")
    response = connection.getresponse()
    assert (response.status, bool(response.read())) == (401, True)

def seconds_until_retried(connection):
    began = time.monotonic()
    try:
        get(connection)
    except OSError:
        connection.close()
        get(connection)
        return time.monotonic() - began

connections = [connect(*sys.argv[1:]) for _ in range(9)]
for connection in connections:
    get(connection)
print("connected", flush=True)
input()
for _ in range(2):
    print(json.dumps(list(filter(None, ThreadPoolExecutor(9).map(seconds_until_retried, connections)))))
"""


@pytest.fixture(scope="module")
def pool(make_pool):
    pool = make_pool(attended=False, options=("--activate", "--testing", "--name=first"))
    yield pool
    pool.down()


def check_recovery(pool, directory, name, *, isolate=False):
    PoolAccess(directory).await_states(["SERVING"] * 3)
    command = [sys.executable, "-m", "hsm_pool.cli", "run", f"--data-dir={pool.directory}"]
    command += ["--isolate"] if isolate else []
    command += [
        "--",
        sys.executable,
        "-c",
        CLIENT,
        f"{name}.managedhsm.azure.net",
        "direct" if isolate else "proxy",
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdout.readline() == "connected\n"
        mhsm("kill", "1", "--signal=STOP", f"--data-dir={directory}")
        try:
            retried, retried_later = map(json.loads, client.communicate("\n", 180)[0].splitlines())
        finally:
            mhsm("kill", "1", "--signal=CONT", f"--data-dir={directory}")
    print("seconds until each retry succeeded:", retried)
    assert 0 < len(retried) < 9
    assert max(retried) < 10
    assert retried_later == [], "the other partitions must keep their connections"


@pytest.mark.parametrize("isolate", [False, pytest.param(True, marks=needs_mounts)])
def test_one_retry_succeeds_within_ten_seconds(pool, isolate):
    check_recovery(pool, pool.directory, "first", isolate=isolate)


def test_a_slow_request_keeps_its_connection(pool):
    PoolAccess(pool.directory).await_states(["SERVING"] * 3)
    client = GatewayClient(pool.directory)
    mhsm("fault", "add", "--latency=9s", "--count=1", f"--data-dir={pool.directory}")
    began = time.monotonic()
    assert client.call("GET", "https://first.managedhsm.azure.net/keys").status == 200
    assert time.monotonic() - began >= 9


@pytest.mark.pool(count=2)
def test_an_additional_managed_hsm_recovers_too(pool, officers):
    second = SecondHsm(pool)
    second.put(initialAdminObjectIds=[second.alice.client_id])
    second.activate(officers)
    check_recovery(pool, second.directory, "secondhsm")
