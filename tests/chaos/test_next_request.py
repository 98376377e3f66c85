"""A fault at the next request fails every client without retries, and no correct one."""

from __future__ import annotations

import asyncio
import itertools
import os
import queue
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, nullcontext

import grpc
import pytest

from hsm_pool.client.transport.channels import credentials
from hsm_pool.common import held_faults
from hsm_pool.errors import MHSMError, NotFresh
from hsm_pool.node.process_control.process_facts import process_files
from hsm_pool.testing.managed_hsm import Chaos, ManagedHSM
from hsm_pool.tools.chaos.faults.holds import HoldFailed, locked
from hsm_pool.tools.chaos.log_files import Tail
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from mhsm.crypto.v1 import crypto_pb2, crypto_pb2_grpc
from tests.chaos.hold_commands import run
from tests.support.running_pool import until
from tests.support.stock_grpc import published_channel

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.shared_pool("testing", with_full=False),
    pytest.mark.timeout(1200),
]

DIGEST = bytes(32)
SIGN = crypto_pb2.SignRequest(name="keys/signer", algorithm="ES256", digests=[DIGEST])
TIMEOUT_SECONDS = 2
ARMED_HOLDER = """
import pathlib, sys
from hsm_pool.testing.managed_hsm import ManagedHSM

with ManagedHSM(pathlib.Path(sys.argv[1]), start=False).chaos().hold("kill-partition", "next-request"):
    print("armed", flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def notes():
    return []


@pytest.fixture
def chaos(testing_pool, notes):
    with testing_pool.client() as client:
        client.create_key("signer", key_type="EC", curve="P-256")
    chaos = Chaos(testing_pool, notes.append, fail_on_miss=True)
    yield chaos
    chaos.heal()


def channel_without_retries(pool):
    """It balances between the partitions, so it avoids the one that it used last."""
    published = pool.connection.grpc
    options = {**published["channel_options"], "grpc.lb_policy_name": "round_robin"}
    return grpc.secure_channel(
        published["target"], credentials(pool.connection, "application"), list(options.items())
    )


@contextmanager
def stub(pool, _hsm):
    with channel_without_retries(pool) as channel:
        crypto = crypto_pb2_grpc.CryptoServiceStub(channel)
        yield lambda: crypto.Sign(SIGN, timeout=TIMEOUT_SECONDS), grpc.RpcError


@contextmanager
def stream(pool, _hsm):
    """The channel cannot retry a stream that has had a response, and its keepalive ends a paused one."""
    streams = []

    def sign():
        if not streams or streams[-1][1].done():
            messages = queue.Queue()
            streams.append((messages, crypto.StreamOperations(iter(messages.get, None))))
        messages, responses = streams[-1]
        messages.put(crypto_pb2.StreamOperationsRequest(sign=SIGN))
        assert next(responses).sign.signatures

    with published_channel(pool) as channel:
        crypto = crypto_pb2_grpc.CryptoServiceStub(channel)
        try:
            yield sign, grpc.RpcError
        finally:
            for messages, _ in streams:
                messages.put(None)


@contextmanager
def azure_sdk(_pool, hsm):
    from azure.core.exceptions import AzureError
    from azure.keyvault.keys import KeyClient

    with KeyClient(hsm.url, hsm.credential, read_timeout=TIMEOUT_SECONDS) as keys:
        signer = keys.get_cryptography_client("signer")
        yield lambda: signer.sign("ES256", DIGEST), AzureError


@contextmanager
def azure_async(_pool, hsm):
    from azure.core.exceptions import AzureError
    from azure.identity.aio import EnvironmentCredential
    from azure.keyvault.keys.aio import KeyClient

    credential = EnvironmentCredential(connection_verify=hsm.ca_file)
    keys = KeyClient(hsm.url, credential, read_timeout=TIMEOUT_SECONDS, connection_verify=hsm.ca_file)
    signer = keys.get_cryptography_client("signer")

    async def open_connections():
        await asyncio.gather(*(signer.sign("ES256", DIGEST) for _ in range(4)))

    with asyncio.Runner() as runner:
        try:
            runner.run(open_connections())
            yield lambda: runner.run(signer.sign("ES256", DIGEST)), AzureError
        finally:
            runner.run(keys.close())
            runner.run(credential.close())


def with_retries(sign, errors, attempts=8):
    for _ in range(attempts - 1):
        try:
            return sign()
        except errors:
            time.sleep(0.2)
    return sign()


def matrix():
    clients = (stub, stream, azure_sdk, azure_async)
    for client, fault in itertools.product(clients, ("kill-partition", "pause-partition")):
        marks = []
        if (client, fault) != (stub, "kill-partition"):
            marks.append(pytest.mark.full)
        if client in {azure_sdk, azure_async}:
            marks += [pytest.mark.needs("object-store"), pytest.mark.needs("azure")]
        yield pytest.param(client, fault, marks=marks, id=f"{client.__name__}-{fault}")


@pytest.mark.longer_with_soak
@pytest.mark.sampled("client", "fault")
@pytest.mark.parametrize(("client", "fault"), list(matrix()))
def test_only_a_client_with_retries_passes(testing_pool, chaos, notes, monkeypatch, soak, client, fault):
    hsm = ManagedHSM(testing_pool.directory, start=False)
    for name, value in hsm.environment.items():
        monkeypatch.setenv(name, value)
    runs = 20 if soak else 1
    for _, has_retries in itertools.product(range(runs), (False, True)):
        with client(testing_pool, hsm) as (sign, errors):
            with_retries(sign, errors)
            with nullcontext() if has_retries else pytest.raises(errors), chaos.hold(fault, "next-request"):
                with_retries(sign, errors, 8 if has_retries else 1)
    assert [note[:-1] for note in notes] == [f"chaos: KeySign signer met {fault} at partition "] * 2 * runs


def sign_once(pool, partition, name="signer", timeout_seconds=20):
    with PoolUnderTest(pool.directory).client(partition=partition, timeout_seconds=timeout_seconds) as client:
        client.sign(name, "ES256", DIGEST)


def assert_nothing_is_armed(pool):
    def waiting_processes():
        directory = os.fsencode(pool.directory)
        return [each for each in process_files("cmdline").values() if b"next_request\0" + directory in each]

    until(lambda: not held_faults.read(pool.directory) and not waiting_processes(), 60, "the release")
    sign_once(pool, 0)
    assert pool.all_serve()


def test_the_commands_select_the_request_and_name_it(testing_pool, chaos):
    directory = testing_pool.directory
    hold = "fault hold kill-partition --partition next-request"
    assert run(directory, f"{hold} --operation Sign --name SIGNER --skip 1")["partitions"] == []
    with testing_pool.client() as poller:
        poller.get_key("signer")
    assert run(directory, "fault list") == run(directory, "fault clear") == {"faults": []}
    sign_once(testing_pool, 0)
    with pytest.raises(MHSMError):
        sign_once(testing_pool, 2)
    assert run(directory, "fault release --partition next-request --fail-on-miss")["released"] == [
        {"fault": "kill-partition", "partitions": [2], "request": "KeySign signer", "ended_early": False}
    ]
    assert_nothing_is_armed(testing_pool)


def test_the_tools_own_requests_do_not_take_the_fault(testing_pool, chaos):
    with (
        pytest.raises(AssertionError, match="no request met kill-partition at the next request"),
        chaos.hold("kill-partition", "next-request", operations="ListRoleAssignments"),
        testing_pool.client("administrator") as administrator,
    ):
        list(administrator.list_role_assignments())
        assert testing_pool.all_serve()
    assert_nothing_is_armed(testing_pool)


@pytest.mark.full
def test_a_rejected_hold_arms_nothing(testing_pool, chaos):
    for options in ("--partition next-request --operation Sing", "--partition 0 --name signer"):
        run(testing_pool.directory, f"fault hold kill-partition {options}", 2)
    with pytest.raises(ValueError, match="only a hold at next-request"):
        chaos.hold("kill-partition", "last-used", operations="KeySign")
    assert_nothing_is_armed(testing_pool)


@pytest.mark.full
def test_nothing_stays_armed_after_the_test_is_killed(testing_pool, chaos):
    command = [sys.executable, "-c", ARMED_HOLDER, testing_pool.directory]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"armed\n"
        holder.kill()
    assert_nothing_is_armed(testing_pool)


@pytest.mark.full
@pytest.mark.sampled
@pytest.mark.parametrize(
    ("fault", "error"),
    [("isolate-partition", NotFresh), ("drain-partition", MHSMError), ("kill-node", MHSMError)],
)
def test_the_request_is_not_served_by_a_partition_that_is_out(testing_pool, chaos, notes, fault, error):
    with pytest.raises(error), chaos.hold(fault, "next-request"):
        sign_once(testing_pool, 1)
    assert notes == [f"chaos: KeySign signer met {fault} at partition 1"]


@pytest.mark.full
def test_the_delay_ends_when_the_fault_is_in_place(testing_pool, chaos, notes):
    """The partition serves without its node agent, and the delay alone would outlast the timeout."""
    with chaos.hold("pause-agent", "next-request"):
        sign_once(testing_pool, 1, timeout_seconds=20)
    assert notes == ["chaos: KeySign signer met pause-agent at partition 1"]


@pytest.mark.full
def test_a_fault_that_cannot_be_held_at_that_partition_is_an_error(testing_pool, chaos):
    with ExitStack() as stack:
        stack.enter_context(chaos.hold("pause-agent", 1))
        with pytest.raises(HoldFailed, match="already held"), chaos.hold("kill-node", "next-request"):
            sign_once(testing_pool, 1)
        stack.enter_context(chaos.hold("kill-partition", 0, fail_on_miss=False))
        with (
            pytest.raises(HoldFailed, match="must be serving"),
            chaos.hold("drain-partition", "next-request"),
        ):
            sign_once(testing_pool, 2, timeout_seconds=10)


@pytest.mark.full
def test_a_caller_that_gave_up_first_did_not_meet_the_fault(testing_pool, chaos, notes):
    pool = PoolUnderTest(testing_pool.directory)
    log = Tail(pool.connection.partitions[1])
    with chaos.hold("drain-partition", "next-request"):
        with locked(pool):  # the fault cannot be applied until the request has ended
            log.containing("")
            with pytest.raises(MHSMError):
                sign_once(testing_pool, 1, timeout_seconds=TIMEOUT_SECONDS)
            until(lambda: log.containing('"operationName":"KeySign"'), 60, "the request's record")
        until(lambda: not held_faults.awaiting_request(testing_pool.directory), 60, "the drain")
    (note,) = notes
    assert note.startswith("chaos: not checked")
    assert note.endswith("the caller of KeySign signer gave up before the fault took effect")
