"""gRPC ignores unknown and repeated options, so these tests check each option's effect."""

from __future__ import annotations

import asyncio
import queue
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest
from grpc._cython import cygrpc

from hsm_pool.client.transport.channels import OPTIONS
from hsm_pool.common.network.inner_channels import DIRECT, open_channel
from hsm_pool.partition.api.grpc import server
from hsm_pool.partition.runtime import peer_broadcast, peer_client
from hsm_pool.partition.store import etcd_client
from tests.support.running_pool import ROOT

SERVER = """
import ast, sys, grpc
from concurrent.futures import ThreadPoolExecutor
handler = grpc.stream_stream_rpc_method_handler(lambda items, call: (call.peer().encode() for _ in items))
service = grpc.method_handlers_generic_handler("test", {"Peer": handler})
server = grpc.server(ThreadPoolExecutor(8), [service], options=ast.literal_eval(sys.argv[1]))
port = server.add_insecure_port("127.0.0.1:0")
server.start()
print(f"127.0.0.1:{port}", flush=True)
sys.stdin.read()
"""
METHOD = "/test/Peer"


def client_channel(address, options):
    return grpc.insecure_channel(address, (*options, DIRECT))


def inner_channel(address, options):
    return open_channel(address, grpc.local_channel_credentials(), options)


CHANNELS = {
    "client": (client_channel, OPTIONS, 10),
    "etcd": (inner_channel, etcd_client.CHANNEL_OPTIONS, 15),
    "peer": (inner_channel, peer_client._OPTIONS, 15),
    "broadcast": (inner_channel, peer_broadcast._OPTIONS, 15),
}
"""How each channel is opened, its options, and the documented seconds in which it detects a silent peer."""


@contextmanager
def serving(options=server._OPTIONS):
    command = [sys.executable, "-c", SERVER, repr(options)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process, process.stdout.readline().strip()
        finally:
            process.kill()


def seconds_until_failure(connect, options):
    """Return how long a stream outlasts the pause of its server."""
    requests = queue.SimpleQueue()
    with serving() as (process, address), connect(address, options) as channel:
        responses = channel.stream_stream(METHOD)(iter(requests.get, None), timeout=45, wait_for_ready=True)
        try:
            requests.put(b"")
            next(responses)
            process.send_signal(signal.SIGSTOP)
            start = time.monotonic()
            assert responses.code() == grpc.StatusCode.UNAVAILABLE
            return time.monotonic() - start
        finally:
            requests.put(None)


@pytest.mark.slow
def test_a_stream_to_a_paused_server_fails_before_its_deadline():
    assert seconds_until_failure(client_channel, OPTIONS) < 45  # gRPC's default ping timeout is 60 s


@pytest.mark.full
def test_channels_tolerate_a_stall_and_detect_a_pause_in_the_documented_time():
    # Without bandwidth probes, which are pings too, detection takes longest.
    no_probes = ("grpc.http2.bdp_probe", 0)
    with ThreadPoolExecutor(len(CHANNELS)) as threads:
        runs = {
            name: threads.submit(seconds_until_failure, connect, (*options, no_probes))
            for name, (connect, options, _) in CHANNELS.items()
        }
    measured = {name: run.result() for name, run in runs.items()}
    assert measured == pytest.approx({name: seconds for name, (*_, seconds) in CHANNELS.items()}, abs=3)


@pytest.mark.full
def test_an_idle_client_keeps_its_connection():
    with serving() as (_, address), grpc.insecure_channel(address, (*OPTIONS, DIRECT)) as channel:
        own_address = channel.unary_unary(METHOD)
        before = own_address(b"", timeout=60, wait_for_ready=True)
        time.sleep(12)  # longer than the ping interval plus the ping timeout
        assert own_address(b"", timeout=60) == before


@pytest.mark.slow
def test_the_controllers_listener_does_not_receive_large_messages():
    with serving(server._FABRIC_OPTIONS) as (_, address), grpc.insecure_channel(address, [DIRECT]) as channel:
        call = channel.unary_unary(METHOD)
        assert call(bytes(4096), timeout=60)
        assert call.future(bytes(4097), timeout=60).code() == grpc.StatusCode.RESOURCE_EXHAUSTED


@pytest.mark.full
def test_channels_in_two_event_loops_log_no_errors(caplog):
    """This fails with grpcio 1.78 and older."""

    async def call(address):
        async with grpc.aio.insecure_channel(address, [DIRECT]) as channel:
            for _ in range(300):
                await channel.unary_unary(METHOD)(b"", timeout=60)

    with serving() as (_, address), ThreadPoolExecutor(2) as threads:
        list(threads.map(asyncio.run, [call(address), call(address)]))
    assert "BlockingIOError" not in caplog.text


@pytest.mark.slow
def test_grpc_knows_every_option_name():
    library = Path(cygrpc.__file__).read_bytes()
    sources = (
        file for package in ("hsm_pool", "fabric_controller") for file in (ROOT / package).rglob("*.py")
    )
    names = {
        name for file in sources for name in re.findall(rb'"(grpc\.[a-z0-9_.]+)"[,:]', file.read_bytes())
    }
    assert b"grpc.http2.ping_timeout_ms" in names
    assert {name for name in names if name not in library} == set()
