"""The rules for held faults, their file, and the switch that isolates a partition."""

from __future__ import annotations

import itertools
import json
import os
import re
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from hsm_pool.common import held_faults
from hsm_pool.common.held_faults import Hold
from hsm_pool.common.network.channel_switch import ChannelSwitch
from hsm_pool.common.network.inner_channels import DIRECT
from hsm_pool.tools.chaos.faults import FAULTS, HOLDABLE, holds
from hsm_pool.tools.chaos.faults.hold_actions import release_blockers
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from tests.support.running_pool import ROOT


def hold(name, first=0):
    scope = HOLDABLE[name].scope
    return Hold(name, name, scope.action, tuple(range(first, first + scope.nodes)), scope.parts)


@pytest.fixture
def directory(tmp_path):
    (tmp_path / held_faults.FILE).parent.mkdir()
    return tmp_path


def test_each_kill_pause_and_drain_can_be_held():
    expected = {name for name in FAULTS if name.startswith(("kill-", "pause-", "drain-"))}
    assert set(HOLDABLE) == expected | {"isolate-partition"}


@pytest.mark.parametrize(
    ("name", "partitions"),
    [
        *(("kill-partition", each) for each in ([3], [-1], [True], [1.0], "0", [0, 1])),
        *(("kill-two-partitions", each) for each in ([0], [1, 1], [0, 1, 2])),
        *((name, [0]) for name in ("kill-store-leader", "kill-all-partitions", "pause-issuer")),
    ],
)
def test_invalid_partitions_are_rejected(name, partitions):
    with pytest.raises(ValueError, match="partition"):
        holds.check_partitions(HOLDABLE[name], partitions)


def test_conflicts():
    for first, second in itertools.product(map(hold, HOLDABLE), repeat=2):
        assert holds.conflict(first, first)
        assert holds.conflict(first, second) == holds.conflict(second, first)
    for pair in ("kill-node pause-store", "kill-partition pause-node", "kill-pool isolate-partition"):
        assert holds.conflict(*map(hold, pair.split()))
    for pair in ("pause-agent kill-store", "kill-node drain-partition", "isolate-partition drain-partition"):
        assert not holds.conflict(*map(hold, pair.split()))
    assert not holds.conflict(hold("kill-node"), hold("kill-node", 1))


@pytest.mark.parametrize(
    "others",
    [
        *([hold(name)] for name in ("pause-partition", "kill-partition", "kill-node", "isolate-partition")),
        [hold("kill-two-stores", 1)],
        [hold("kill-node", 1), hold("pause-store", 2)],
    ],
    ids=lambda others: "+".join(each.fault for each in others),
)
def test_a_release_of_a_drain_names_the_faults_that_prevent_it(directory, others):
    held = [hold("drain-partition"), *others, hold("pause-issuer")]
    held_faults.write(directory, held)
    with pytest.raises(holds.HoldFailed) as raised:
        holds.end(PoolUnderTest(directory), lambda each: each.fault == "drain-partition")
    assert raised.value.reason == "FAULT_HELD"
    assert [each for each in held[1:] if str(each) in str(raised.value)] == others
    assert held_faults.read(directory) == held


def test_faults_elsewhere_do_not_prevent_a_release():
    others = [hold("pause-partition", 1), hold("kill-store"), hold("pause-agent"), hold("kill-controller")]
    assert release_blockers(hold("drain-partition"), others) == []
    assert release_blockers(hold("isolate-partition"), [hold("pause-partition")]) == []


def test_the_pools_other_users_can_read_the_file(directory):
    before = os.umask(0o077)
    try:
        held_faults.write(directory, [hold("kill-store")])
    finally:
        os.umask(before)
    assert (directory / held_faults.FILE).stat().st_mode & 0o777 == 0o644


def test_a_restart_keeps_only_the_faults_that_the_pool_stores(directory):
    held_faults.write(directory, list(map(hold, HOLDABLE)))
    held_faults.forget_ended(directory)
    assert held_faults.read(directory) == [hold("drain-partition"), hold("kill-region")]


def test_a_hold_that_waits_for_a_request_affects_nothing_and_ends_with_the_pool(directory):
    waiting = hold("drain-partition")._replace(nodes=(), parts=(), awaits_request=True)
    held_faults.write(directory, [waiting])
    assert held_faults.awaiting_request(directory) == (waiting.id,)
    assert waiting.targets == []
    held_faults.forget_ended(directory)
    assert held_faults.read(directory) == []


def test_a_damaged_file_holds_nothing(directory):
    valid = hold("kill-store")._asdict()
    changes = ({"nodes": [3]}, {"nodes": "0"}, {"action": "other"}, {"parts": None}, {"unknown": 1})
    for content in ("", "[" * 9999, "7", "[7]", "[{}]", *(json.dumps([valid | each]) for each in changes)):
        (directory / held_faults.FILE).write_text(content)
        assert held_faults.read(directory) == []


@pytest.mark.parametrize("kind", ["unary_unary", "unary_stream", "stream_unary", "stream_stream"])
def test_no_call_passes_a_cut_switch(kind):
    received = []

    def echo(requests, _context):
        received.extend(requests)
        yield b""

    handler = grpc.method_handlers_generic_handler("s", {"m": grpc.stream_stream_rpc_method_handler(echo)})
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    switch = ChannelSwitch()
    switch.is_enabled = True
    try:
        with switch.attach(grpc.insecure_channel(f"127.0.0.1:{port}", [DIRECT])) as channel:
            method = getattr(channel, kind)("/s/m")

            def call(request):
                list(method(iter([request]) if kind.startswith("stream") else request, timeout=30))

            call(b"before")
            switch.is_cut = True
            with pytest.raises(grpc.RpcError) as raised:
                call(b"during")
            switch.is_cut = False
            call(b"after")
    finally:
        server.stop(None).wait()
    assert raised.value.code() is grpc.StatusCode.UNAVAILABLE
    assert received == [b"before", b"after"]


def test_a_partition_opens_no_channel_that_bypasses_the_switch():
    files = [file for name in ("partition", "common") for file in (ROOT / "hsm_pool" / name).rglob("*.py")]
    openers = {file.name for file in files if re.search(r"secure_channel\b", file.read_text())}
    assert openers == {"inner_channels.py", "channel_switch.py"}
