"""Which RPCs the synchronous client sends from a process that gevent or eventlet has patched."""

from __future__ import annotations

import subprocess
import sys

import pytest

from hsm_pool.errors import KeyNotFound
from tests.selection import default_cases
from tests.support.python_servers import server_environment
from tests.unit.client.protocol_server import Servers, refuse

pytestmark = [pytest.mark.slow, pytest.mark.needs("python-servers")]

GEVENT = "import gevent.monkey; gevent.monkey.patch_all()"
PATCHES = {
    "gevent": GEVENT,
    "init_gevent": f"{GEVENT}; import grpc.experimental.gevent as support; support.init_gevent()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
    "native-threads": "import gevent.monkey; gevent.monkey.patch_all(thread=False)",
}
CONNECT = """
import sys, time
from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
calls.ATTEMPT_SECONDS["mutation"] = 600
pool = Pool.connect(sys.argv[1], timeout_seconds=600)
"""
SIGN = """
for _ in range(60):
    pool.sign("key", "ES256", bytes(32))
    time.sleep(0.001)
try:
    list(pool.stream([]))
except RuntimeError as error:
    print(error)
"""
WRITE_UNTIL_REJECTED = """
from hsm_pool.errors import KeyNotFound
try:
    while True:
        pool.purge_deleted_key("key")
        time.sleep(0.05)
except KeyNotFound:
    pass
"""


def run(servers: Servers, patch: str, program: str) -> str:
    servers.write_connection_file()
    command = [sys.executable, "-c", PATCHES[patch] + CONNECT + program, servers.directory]
    return subprocess.check_output(command, env=server_environment(), text=True, timeout=60)


@pytest.mark.parametrize("patch", default_cases(PATCHES, "gevent", "init_gevent"))
def test_greenlets_open_no_stream_that_would_block_them(servers: Servers, patch: str) -> None:
    output = run(servers, patch, SIGN)
    assert any(servers.count("StreamCalls")) == (patch == "native-threads")
    assert ("init_gevent()" in output) == (patch in {"gevent", "eventlet"})


@pytest.mark.parametrize("patch", default_cases(PATCHES, "gevent"))
def test_writes_leave_a_silent_partition_and_return_when_it_is_healthy(servers: Servers, patch: str) -> None:
    first, second, _ = servers.partitions

    def hang_once(method, request, context):
        first.script = refuse(KeyNotFound)
        first.hang(method, request, context)

    first.script = hang_once
    run(servers, patch, WRITE_UNTIL_REJECTED)
    assert first.requests("PurgeDeletedKey")[0] in second.requests("PurgeDeletedKey")
    assert first.requests("Check")


@pytest.mark.parametrize("patch", default_cases(["gevent", "eventlet"], "gevent"))
@pytest.mark.parametrize("paused", range(3))
def test_a_write_waits_at_a_running_partition(servers: Servers, patch: str, paused: int) -> None:
    """A shortened attempt fails at a running partition, which waits for the paused one's lease."""

    def wait_for_lease(method, request, context):
        if context.time_remaining() < 60:
            servers.partitions[0].hang(method, request, context)

    def never_respond(_method, request, context):
        servers.partitions[paused].hang("any method", request, context)

    for partition in servers.partitions:
        partition.script = wait_for_lease
    servers.partitions[paused].script = never_respond
    run(servers, patch, "pool.purge_deleted_key('key')")
    assert bool(servers.partitions[paused].requests("PurgeDeletedKey")) == (paused == 0)
