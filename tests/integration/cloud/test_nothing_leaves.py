"""However a program is started, its requests do not reach a stand-in for Azure unless the user permits it."""

from __future__ import annotations

import shlex
import sys
from contextlib import contextmanager

import pytest

from tests.support.azure_stand_in import (
    METADATA,
    STORAGE,
    VAULT,
    WITHOUT_LANDLOCK,
    WITHOUT_NAMESPACES_TOO,
    connected_machine,
)
from tests.support.kernel import needs_landlock, needs_mounts, needs_seccomp
from tests.support.unprivileged_machine import MHSM

pytestmark = [pytest.mark.pool, pytest.mark.slow, needs_landlock, needs_seccomp]

LEAK = f"""
for url in https://{VAULT} http://{VAULT} https://{STORAGE} http://{STORAGE} http://{METADATA}; do
    curl -s -m 60 -o /dev/null --noproxy '*' -X DELETE $url
    curl -s -m 60 -o /dev/null -X DELETE $url
done
touch ran
exit 3
"""
EVERYTHING = {"192.0.2.7:443", "192.0.2.7:80", f"{METADATA}:80"}
HINT = "mhsm: direct connections"
ON_A_RUNNING_POOL = {
    "run": (("run",), ("sh", "-c", LEAK), 3),
    "vault run": (("vault", "run"), ("sh", "-c", LEAK), 3),
    "random chaos": (("chaos", "--data-dir=pool", "--faults=none"), ("--program", LEAK), 1),
}
ON_ITS_OWN_POOL = {
    "sweep": (("chaos", "--sweep"), ("--program", LEAK), 8),
    "service": (("chaos",), ("--service", LEAK, "--program", "false"), 8),
}
LOCAL_SERVERS = """
import http.server, socket, threading, urllib.request

class Handler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_): ...

server = http.server.HTTPServer(("", 8002), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
for address in ("localhost:8002", "0.0.0.0:8002", "127.0.0.1:8001"):
    urllib.request.urlopen(f"http://{address}/", timeout=60)
"""


@contextmanager
def running_pool(machine, *options):
    try:
        machine.run(*MHSM, "up", "--activate", *options)
        yield
    finally:
        machine.run(*MHSM, "down")


def leak(machine, way, *options, prefix=()):
    """Return what the stand-in received, and how many lines mention blocked connections."""
    command, program, code = (ON_A_RUNNING_POOL | ON_ITS_OWN_POOL)[way]
    errors = machine.run(*prefix, *MHSM, *command, *options, *program, code=code).stderr
    machine.temporary.with_name("ran").unlink()
    return machine.received(), errors.count(HINT)


def test_mhsm_run_stops_a_leak_but_not_local_servers(tmp_path):
    serve = (sys.executable, "-um", "http.server", "--bind", "127.0.0.1", "8001")
    with connected_machine(tmp_path) as machine, running_pool(machine):
        assert leak(machine, "run") == (set(), 1)
        assert leak(machine, "run", "--no-isolate") == (EVERYTHING, 0)
        with machine.started(*serve) as server:
            assert server.stdout.readline().startswith("Serving HTTP")
            assert machine.run(*MHSM, "run", sys.executable, "-c", LOCAL_SERVERS).stderr == ""


@pytest.mark.full
@pytest.mark.timeout(600)
@pytest.mark.parametrize("user", ["ordinary", pytest.param("root", marks=needs_mounts)])
@pytest.mark.parametrize(
    ("prefix", "options", "expected"),
    [
        pytest.param((), (), (set(), 1), id="Landlock"),
        pytest.param(WITHOUT_LANDLOCK, (), (set(), 1), id="no Landlock"),
        pytest.param((), ("--no-isolate",), (EVERYTHING, 0), id="control"),
    ],
)
def test_each_way_of_starting_a_program(tmp_path, user, prefix, options, expected):
    with connected_machine(tmp_path, as_root=user == "root") as machine:
        with running_pool(machine):
            machine.run(*MHSM, "vault", "create", "kv1")
            seen = {way: leak(machine, way, *options, prefix=prefix) for way in ON_A_RUNNING_POOL}
        seen |= {way: leak(machine, way, *options, prefix=prefix) for way in ON_ITS_OWN_POOL}
    assert seen == dict.fromkeys(seen, expected)


@pytest.mark.full
def test_only_allowed_hosts_are_reached_whatever_the_proxy_variables_say(tmp_path):
    script = f"curl -s https://{STORAGE}; curl -s http://192.0.2.7; curl -s http://{METADATA}; true"
    nested = f"{shlex.join(MHSM)} run --allow-host '*' sh -c {shlex.quote(script)}"
    with connected_machine(tmp_path) as machine, running_pool(machine):
        for prefix in ((), WITHOUT_LANDLOCK):
            run = (*prefix, "env", f"no_proxy={STORAGE}", *MHSM, "run")
            assert f"add --allow-host {STORAGE}" in machine.run(*run, "sh", "-c", script).stderr
            assert machine.received() == set()
            for program in (script, nested):
                machine.run(*run, f"--allow-host={STORAGE}", "--allow-host=192.0.2.7", "sh", "-c", program)
                assert machine.received() == EVERYTHING - {f"{METADATA}:80"}
        # The stand-in now plays a company's proxy for plain HTTP.
        machine.run("env", "http_proxy=192.0.2.7:80", *MHSM, "run", "sh", "-c", script)
        assert machine.received() == set()


@pytest.mark.full
@needs_mounts
def test_without_any_guard_a_program_runs_only_on_request_or_without_a_route(tmp_path):
    run = (*WITHOUT_NAMESPACES_TOO, *MHSM, "run")
    with connected_machine(tmp_path, as_root=True) as machine, running_pool(machine):
        rejected = machine.run(*run, "echo", "started", code=1)
        assert rejected.stdout == ""
        assert "pass --no-isolate" in rejected.stderr
        assert machine.run(*run, "--no-isolate", "echo", "started").stdout == "started\n"
        machine.run("ip", "link", "delete", "uplink")
        ended = machine.run(*run, "sh", "-c", "echo started; exit 3", code=3)
        assert (ended.stdout, ended.stderr) == ("started\n", "")


@pytest.mark.full
@needs_mounts
def test_a_pool_on_port_443_stays_reachable(tmp_path):
    connect = "import socket; socket.create_connection(('127.0.0.1', 443), 60)"
    with connected_machine(tmp_path, as_root=True) as machine, running_pool(machine, "--grpc-port=443"):
        machine.run(*MHSM, "run", sys.executable, "-c", connect)
        assert leak(machine, "run") == (set(), 1)
