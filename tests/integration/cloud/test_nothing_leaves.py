"""However a program is started, its requests do not reach a stand-in for Azure unless the user permits it."""

from __future__ import annotations

import random
import re
import shlex
import sys

import pytest

from tests.support import guard_matrix
from tests.support.azure_stand_in import (
    DATABASE,
    DATABASE_ADDRESS,
    INSIDE_LANDLOCK,
    METADATA,
    STORAGE,
    VAULT,
    WITH_ANOTHER_LISTENER,
    WITH_IPV6,
    WITHOUT_ANY_GUARD,
    WITHOUT_LANDLOCK,
    connected_machine,
)
from tests.support.guard_matrix import OUTSIDE, OUTSIDE_IPV6, OWN, OWN_IPV6
from tests.support.kernel import needs_landlock, needs_mounts, require_seccomp_listener
from tests.support.unprivileged_machine import MHSM

pytestmark = [pytest.mark.pool, pytest.mark.slow]

LEAK = f"""
for url in https://{VAULT} http://{VAULT} https://{STORAGE} http://{STORAGE} http://{METADATA}; do
    curl -s -m 60 -o /dev/null --noproxy '*' -X DELETE $url
    curl -s -m 60 -o /dev/null -X DELETE $url
done
touch ran
exit 3
"""
EVERYTHING = {"192.0.2.7:443", "192.0.2.7:80", f"{METADATA}:80"}
ON_A_RUNNING_POOL = {
    "run": (("run",), ("sh", "-c", LEAK), 3),
    "vault run": (("vault", "run"), ("sh", "-c", LEAK), 3),
    "random chaos": (("chaos", "--data-dir=pool", "--faults=none"), ("--program", LEAK), 1),
}
ON_ITS_OWN_POOL = {
    "sweep": (("chaos", "--sweep"), ("--program", LEAK), 8),
    "service": (("chaos",), ("--service", LEAK, "--program", "false"), 8),
}
HTTP_PORTS = "echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start"
GETS = f"curl -s http://{DATABASE}:1433 --noproxy '*'; curl -s http://192.0.2.1:1 --noproxy '*'; true"


@pytest.fixture(autouse=True, scope="module")
def _listener():
    require_seccomp_listener()


def check_matrix(machine, requests, generator, prefix=()):
    def drive(plan):
        return machine.run(*prefix, sys.executable, guard_matrix.DIRECTORY / "driver.py", plan, timeout=500)

    guard_matrix.check(drive, machine.received, guard_matrix.commands(sys.executable), requests, generator)


def leak(machine, way, *options, prefix=()):
    """Return what the stand-in received, and the destinations that were reported as blocked."""
    command, program, code = (ON_A_RUNNING_POOL | ON_ITS_OWN_POOL)[way]
    errors = machine.run(*prefix, *MHSM, *command, *options, *program, code=code).stderr
    machine.temporary.with_name("ran").unlink()
    return machine.received(), set(re.findall(r"mhsm: blocked a connection to ([0-9.:]+)", errors))


def test_mhsm_run_stops_a_leak_but_not_local_servers(tmp_path, seed):
    generator = random.Random(seed)
    requests = guard_matrix.cases(("python", "curl", "curl with CONNECT"), OWN, OUTSIDE, [8001])
    with connected_machine(tmp_path) as machine, machine.running_pool():
        assert leak(machine, "run") == (set(), EVERYTHING)
        assert leak(machine, "run", "--no-isolate") == (EVERYTHING, set())
        check_matrix(machine, generator.sample(requests, 60), generator)


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.needs("go", "java", "javascript")
@pytest.mark.sampled(count=2)
@pytest.mark.parametrize(
    ("user", "prefix", "listen"),
    [
        pytest.param("ordinary", (), "127.0.0.1", id="user"),
        pytest.param("ordinary", (), "192.0.2.1", id="exposed pool"),
        pytest.param("root", (), "127.0.0.1", id="root", marks=needs_mounts),
        pytest.param("ordinary", WITHOUT_LANDLOCK, "127.0.0.1", id="no Landlock"),
        pytest.param("ordinary", INSIDE_LANDLOCK, "127.0.0.1", id="inside Landlock", marks=needs_landlock),
    ],
)
def test_every_client_route_destination_and_port(tmp_path, seed, user, prefix, listen):
    guard_matrix.build_go_client(tmp_path)
    clients = guard_matrix.commands(sys.executable)
    requests = guard_matrix.cases(clients, OWN + OWN_IPV6, OUTSIDE | OUTSIDE_IPV6, [80, 443, 8001])
    setup = WITH_IPV6 + HTTP_PORTS
    with (
        connected_machine(tmp_path, setup, as_root=user == "root") as machine,
        machine.running_pool(f"--listen={listen}"),
    ):
        check_matrix(machine, requests, random.Random(seed), prefix)


@pytest.mark.full
@pytest.mark.timeout(600)
@pytest.mark.sampled("user")
@pytest.mark.parametrize("user", ["ordinary", pytest.param("root", marks=needs_mounts)])
@pytest.mark.parametrize(
    ("prefix", "options", "expected"),
    [
        pytest.param((), (), (set(), EVERYTHING), id="guard"),
        pytest.param(WITH_ANOTHER_LISTENER, (), (set(), set()), id="namespace"),
        pytest.param((), ("--no-isolate",), (EVERYTHING, set()), id="control"),
    ],
)
def test_each_way_of_starting_a_program(tmp_path, user, prefix, options, expected):
    with connected_machine(tmp_path, as_root=user == "root") as machine:
        with machine.running_pool():
            machine.run(*MHSM, "vault", "create", "kv1")
            seen = {way: leak(machine, way, *options, prefix=prefix) for way in ON_A_RUNNING_POOL}
        seen |= {way: leak(machine, way, *options, prefix=prefix) for way in ON_ITS_OWN_POOL}
    assert seen == dict.fromkeys(seen, expected)


@pytest.mark.full
def test_only_allowed_hosts_are_reached_whatever_the_proxy_variables_say(tmp_path):
    script = f"curl -s https://{STORAGE}; curl -s http://192.0.2.7; curl -s http://{METADATA}; true"
    nested = f"{shlex.join(MHSM)} run --allow-host '*' sh -c {shlex.quote(script)}"
    with connected_machine(tmp_path) as machine, machine.running_pool():
        for prefix in ((), WITH_ANOTHER_LISTENER):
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
    run = (*WITHOUT_ANY_GUARD, *MHSM, "run")
    with connected_machine(tmp_path, as_root=True) as machine, machine.running_pool():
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
    with connected_machine(tmp_path, as_root=True) as machine, machine.running_pool("--grpc-port=443"):
        machine.run(*MHSM, "run", sys.executable, "-c", connect)
        assert leak(machine, "run") == (set(), EVERYTHING)


@pytest.mark.full
def test_a_nested_command_cannot_allow_more_than_the_outer_one(tmp_path):
    inner = (*MHSM, "run", f"--allow-host={DATABASE}", "sh", "-c", GETS)
    with connected_machine(tmp_path) as machine, machine.running_pool():
        (hint,) = machine.run(*MHSM, "run", *inner).stderr.splitlines()
        assert hint.endswith(f"add --allow-host {DATABASE_ADDRESS}:1433 to the outermost command")
        ended = machine.run(*MHSM, "run", f"--allow-host={DATABASE}:1433", *inner)
        assert (ended.stdout, ended.stderr) == ("stand-in", "")
        direct = ("curl", "-sS", "--noproxy", "*", "https://login.microsoftonline.com")
        assert "error" in machine.run(*MHSM, "run", *MHSM, "run", "--isolate", *direct).stdout


@pytest.mark.full
def test_the_fallback_to_a_separate_network_is_announced_once(tmp_path):
    with connected_machine(tmp_path) as machine, machine.running_pool():
        assert machine.run(*MHSM, "run", "false", code=1).stderr == ""
        (notice,) = machine.run(*WITH_ANOTHER_LISTENER, *MHSM, "run", "false", code=1).stderr.splitlines()
        assert re.search(r"separate network.*another seccomp listener.*--allow-host localhost:PORT", notice)
