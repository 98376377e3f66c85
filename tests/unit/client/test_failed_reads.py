"""A call that changes nothing never fails with an unknown outcome."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import grpc
import pytest

from hsm_pool import errors
from hsm_pool.cli.common.failures import failure_of
from hsm_pool.client import audit_calls, calls
from hsm_pool.client.builders import backup_calls
from hsm_pool.client.errors import CallIndefinite, NoResponse, PoolUnreachable, for_read
from hsm_pool.client.transport.retry import Attempts
from hsm_pool.console.problems import problem_of
from hsm_pool.errors import MHSMError
from mhsm.crypto.v1 import crypto_pb2
from tests.unit.client.protocol_server import Script, Servers, fail_with, refuse

pytestmark = pytest.mark.usefixtures("no_attempt_timeouts")

READS = (
    ("get_key", "keys/k"),
    ("sign", "k", "ES256", bytes(32)),
    ("partition_status", 0),
)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "script",
    [
        fail_with(grpc.StatusCode.DEADLINE_EXCEEDED),
        fail_with(grpc.StatusCode.UNAVAILABLE),
        refuse(errors.InternalError),
        refuse(errors.CommitUnknown),
    ],
    ids=["timeout", "broken connection", "internal error", "commit unknown"],
)
def test_only_a_mutation_has_an_unknown_outcome(
    servers: Servers, open_client: Callable[..., Callable[..., Any]], script: Script
) -> None:
    servers.script(script)
    call = open_client(timeout_seconds=0.05)
    for read in READS:
        with pytest.raises(MHSMError) as raised:
            call(*read)
        failure = failure_of(raised.value)
        assert (raised.value.definite, failure.definite, failure.exit_code) == (True, True, 5), read
        assert "outcome" not in repr(problem_of(raised.value))
    with pytest.raises(MHSMError) as raised:
        call("create_key", "k", key_type="EC", curve="P-256")
    assert (raised.value.definite, failure_of(raised.value).exit_code) == (False, 7)


def test_a_broken_batch_stream_is_definite(
    servers: Servers, open_client: Callable[..., Callable[..., Any]]
) -> None:
    servers.partitions[0].stream_script = lambda _, context: context.abort(grpc.StatusCode.UNAVAILABLE, "")
    with pytest.raises(NoResponse, match=r"^the connection broke$"):
        open_client()("stream", [crypto_pb2.StreamOperationsRequest()])


@pytest.mark.parametrize("last", [NoResponse("no response"), PoolUnreachable("nothing was sent")])
def test_a_read_names_the_last_fault_even_if_its_last_attempt_gets_no_response(last: MHSMError) -> None:
    attempts = Attempts(deadline=1.0, mutation=False)
    attempts.backoff(errors.NotFresh("earlier"), 0, 3, 0.0)
    attempts.backoff(errors.Overloaded("injected fault 1: status=429", fault_id="1"), 1, 3, 0.1)
    with pytest.raises(errors.Overloaded, match="injected fault 1"):
        attempts.backoff(last, 2, 3, 1.0)


def test_a_mutation_stays_indefinite_after_a_fault() -> None:
    attempts = Attempts(deadline=1.0, mutation=True)
    attempts.backoff(errors.Overloaded("injected fault 1: status=429"), 0, 3, 0.1)
    with pytest.raises(CallIndefinite):
        attempts.backoff(CallIndefinite("no response"), 1, 3, 1.0)


def test_an_injected_reset_of_a_read_names_the_fault() -> None:
    error = for_read(errors.CommitUnknown("injected fault 2: reset=after", fault_id="2"))
    assert (type(error), error.metadata) == (errors.FaultInjected, {"fault_id": "2"})


def test_slow_reads_are_told_from_ceremony_steps() -> None:
    reads = (calls.get_ceremony(), audit_calls.get_checkpoint(), backup_calls.read_backup_part("b", 0))
    steps = (calls.init_recovery(), calls.submit_share(b"", b""), backup_calls.start_backup("b"))
    assert [call.is_read_only for call in (*reads, *steps)] == [True] * 3 + [False] * 3


@pytest.mark.parametrize("last", [errors.VersionUnreadable("unreadable"), PoolUnreachable("down")])
def test_an_unreadable_version_is_requested_once_from_each_partition(last):
    attempts = Attempts(deadline=10.0, mutation=False)
    for index in range(2):
        assert attempts.backoff(errors.VersionUnreadable("unreadable"), index, 3, 0.0) == 0.0
    with pytest.raises(errors.VersionUnreadable):
        attempts.backoff(last, 2, 3, 0.0)
