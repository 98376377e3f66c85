"""Under either pytest plugin, a request to the real Azure fails its test, and does not reach a stand-in."""

from __future__ import annotations

import re
import sys
import zipfile
from itertools import chain
from pathlib import Path

import pytest

from hsm_pool.cloud.routing import routes
from hsm_pool.common.azure import azure_hosts
from hsm_pool.data_directory.cloud_settings import BLOB_DOMAIN, PROBE_DOMAINS
from tests.selection import full_only
from tests.support.azure_stand_in import (
    DATABASE,
    DATABASE_ADDRESS,
    METADATA,
    STORAGE,
    VAULT,
    connected_machine,
)
from tests.support.light_plugin import build_wheel
from tests.support.unprivileged_machine import MHSM

pytestmark = pytest.mark.slow

PYTEST = (sys.executable, "-m", "pytest", "-q", "-rf", "-p", "no:cacheprovider", "-p", "no:hypothesispytest")
LEAKS = f"""
import contextlib, threading, urllib.request
import pytest

def send(url):
    with contextlib.suppress(OSError):  # the stand-in has no TLS
        urllib.request.urlopen(url, timeout=60)

def swallow(url):
    with contextlib.suppress(Exception):
        send(url)

def test_raised():
    send("https://{VAULT}/")

def test_swallowed():
    swallow("https://{STORAGE}/")

def test_in_a_thread():
    thread = threading.Thread(target=swallow, args=["https://{VAULT.upper()}/"])
    thread.start()
    thread.join()

@pytest.mark.xfail
def test_expected_to_fail():
    send("https://{VAULT}/")

def test_metadata():
    send("http://{METADATA}/")
"""
FAILING = {"raised", "swallowed", "in_a_thread", "expected_to_fail"}
ON_IMPORT = f"""
import contextlib, socket

with contextlib.suppress(Exception):
    socket.getaddrinfo("{VAULT}", 443)

def test_nothing(): ...
"""
CHILDREN = f"""
import os, subprocess, sys

def curl(url, **options):
    return subprocess.run(["curl", "-sf", "-m", "60", url], capture_output=True, text=True, **options).stdout

def test_https(key_vault):
    curl("https://{VAULT}/")

def test_http(key_vault):
    curl("http://{STORAGE}/", env={{"PATH": os.environ["PATH"]}})

def test_system(key_vault):
    os.system(sys.executable + " -c 'import urllib.request as r; r.urlopen(\\"https://{VAULT}\\")'")

def test_metadata(key_vault):
    assert curl("http://{METADATA}/") == ""

def test_other_hosts(key_vault):
    assert curl("http://{DATABASE}:1433/") == "stand-in"
    curl("https://{DATABASE}/")

def test_the_pool(key_vault):
    subprocess.run(["curl", "-sS", "--cacert", os.environ["SSL_CERT_FILE"], key_vault.url], check=True)
"""
LOOKUPS = """
import contextlib, socket, pytest

@pytest.mark.parametrize("host", {hosts!r})
def test_host(host):
    with contextlib.suppress(OSError):
        socket.getaddrinfo(host, 443, flags=socket.AI_NUMERICHOST)  # sends no query
"""


@pytest.fixture
def machine(tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]")
    (tmp_path / "test_app.py").write_text(LEAKS)
    with connected_machine(tmp_path) as machine:
        yield machine


def light_pytest(directory):
    with zipfile.ZipFile(build_wheel(directory)) as wheel:
        wheel.extractall(directory / "light")
    simulator = f"-omhsm_executable={Path(sys.executable).with_name('mhsm')}"
    return "env", "PYTHONPATH=light", *PYTEST, "-p", "no:managed-hsm", simulator


def failed(ended):
    return set(re.findall(r"^FAILED test_app.py::test_(\S+)", ended.stdout, re.MULTILINE))


@pytest.mark.parametrize("plugin", ["full", full_only("light")])
def test_a_request_fails_its_test_unless_the_suite_permits_it(machine, tmp_path, plugin):
    command = light_pytest(tmp_path) if plugin == "light" else PYTEST
    ended = machine.run(*command, "test_app.py", code=1)
    assert (failed(ended), machine.received()) == (FAILING, set())
    assert f"A request to {STORAGE} was stopped" in ended.stdout
    machine.run(*command, "test_app.py", "-omhsm_allow_real_azure=true")
    assert machine.received() == {"192.0.2.7:443", f"{METADATA}:80"}


@pytest.mark.parametrize("option", ["--collect-only", full_only("-ktest_nothing"), full_only("-n1")])
def test_a_request_from_an_import_fails_the_run(machine, tmp_path, option):
    (tmp_path / "test_app.py").write_text(ON_IMPORT)
    ended = machine.run(*PYTEST, option, code=1)
    assert failed(ended) == set()
    assert f"mhsm: A request to {VAULT} was stopped" in ended.stdout


@pytest.mark.pool
@pytest.mark.parametrize("setting", ["none", *map(full_only, ["light", "own proxy", "mhsm_proxy"])])
def test_a_child_process_reaches_every_host_but_azure(machine, tmp_path, setting):
    (tmp_path / "test_app.py").write_text(CHILDREN)
    command = ("env", "no_proxy=.azure.net", *PYTEST)
    reached = {f"{DATABASE_ADDRESS}:1433", f"{DATABASE_ADDRESS}:443"}
    failing = {"https", "http", "system"}
    if setting == "light":
        command = light_pytest(tmp_path)
    elif setting == "own proxy":
        command, reached = ("env", "all_proxy=user:secret@192.0.2.7:3128", *PYTEST), {"192.0.2.7:3128"}
    elif setting == "mhsm_proxy":  # the simulator then serves the vault
        command = (*PYTEST, "--mhsm-proxy", f"--mhsm-allow-host={DATABASE}")
        failing = {"http"}
    ended = machine.run(*command, "test_app.py", code=1)
    assert (failed(ended), machine.received()) == (failing, reached), ended.stdout
    assert f"add {STORAGE} to the ini option mhsm_allow_hosts" in ended.stdout


@pytest.mark.full
def test_the_users_own_proxy_receives_nothing_but_a_gateway_does(machine):
    proxied = ("env", "https_proxy=http://user:secret@192.0.2.7:80/", f"no_proxy={METADATA}")
    assert failed(machine.run(*proxied, *PYTEST, code=1)) == FAILING
    assert machine.received() == set()
    machine.run(*proxied, "MHSM_GATEWAY_URL=http://192.0.2.7:80", *PYTEST)
    assert machine.received() == {"192.0.2.7:80"}


@pytest.mark.full
@pytest.mark.parametrize("pattern", ["a.test", "*"])
def test_the_plugin_knows_the_gateways_azure_hosts(machine, tmp_path, pattern):
    others = [BLOB_DOMAIN, *PROBE_DOMAINS, *chain(*routes._OTHER_AZURE_DOMAINS.values())]
    hosts = [*azure_hosts.DOMAINS, *others, f"{VAULT}.example.test", "notazure.com", "localhost"]
    (tmp_path / "test_app.py").write_text(LOOKUPS.format(hosts=hosts))
    expected = [*azure_hosts.DOMAINS, *(() if pattern == "*" else others)]
    ended = machine.run(*PYTEST, f"--mhsm-allow-host={pattern}", code=1)
    assert failed(ended) == {f"host[{host}]" for host in expected}


@pytest.mark.full
@pytest.mark.pool
def test_in_an_isolated_network_a_direct_request_is_for_the_pool(machine):
    machine.run(*MHSM, "run", "--temporary", "--isolate", *PYTEST)
    assert machine.received() == set()
