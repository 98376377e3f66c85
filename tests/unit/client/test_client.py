"""The client's retry decisions, partition selection and error mapping."""

from __future__ import annotations

import inspect
import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from grpc_status import rpc_status

from hsm_pool import errors, limits
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.connection import NoConnection, default_data_directory, load_connection
from hsm_pool.client.errors import CallIndefinite, CallRefused, PoolUnreachable, from_rpc
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport.retry import UNHEALTHY_SECONDS, Attempts, RetryCounts, Rotation, retriable
from hsm_pool.errors import BY_REASON, MHSMError
from hsm_pool.partition.api.grpc.errors import error_status


def make(kind: type[MHSMError]) -> MHSMError:
    error = kind.__new__(kind)
    MHSMError.__init__(error, "why", field="x")
    return error


@pytest.fixture(scope="module")
def server_and_channel():
    """A bare gRPC server that fails every call with the error named in the request."""

    def respond(request: bytes, context: grpc.ServicerContext) -> bytes:
        name = request.decode()
        if name in BY_REASON:
            context.abort_with_status(rpc_status.to_status(error_status(make(BY_REASON[name]))))
        if name.startswith("retry:"):
            refused = errors.Overloaded("why")
            refused.retry_seconds = float(name.removeprefix("retry:"))
            context.abort_with_status(rpc_status.to_status(error_status(refused)))
        context.abort(getattr(grpc.StatusCode, name.removeprefix("code:")), "no details")
        return b""

    handler = grpc.method_handlers_generic_handler(
        "test.Service", {"Call": grpc.unary_unary_rpc_method_handler(respond)}
    )
    server = grpc.server(ThreadPoolExecutor(2))
    server.add_generic_rpc_handlers((handler,))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        yield channel
    server.stop(0)


def received(channel: grpc.Channel, name: str) -> MHSMError:
    with pytest.raises(grpc.RpcError) as failed:
        channel.unary_unary("/test.Service/Call")(name.encode(), timeout=60)
    return from_rpc(failed.value)


@pytest.mark.parametrize("reason", sorted(BY_REASON))
def test_every_typed_error_crosses_the_wire(server_and_channel, reason: str) -> None:
    error = received(server_and_channel, reason)
    assert type(error) is BY_REASON[reason]
    if reason != "DECRYPTION_FAILED":
        assert error.message == "why"
    assert error.definite == BY_REASON[reason].definite
    assert error.metadata == {"field": "x"}


@pytest.mark.parametrize(
    ("code", "kind", "definite"),
    [
        ("DEADLINE_EXCEEDED", CallIndefinite, False),
        ("CANCELLED", CallIndefinite, False),
        ("INTERNAL", CallIndefinite, False),
        ("UNKNOWN", CallIndefinite, False),
        ("UNAVAILABLE", CallIndefinite, False),
        ("UNIMPLEMENTED", CallRefused, True),
        ("PERMISSION_DENIED", CallRefused, True),
    ],
)
def test_errors_without_a_reason_are_definite_only_when_nothing_was_done(
    server_and_channel, code: str, kind: type[MHSMError], definite: bool
) -> None:
    error = received(server_and_channel, f"code:{code}")
    assert type(error) is kind
    assert error.definite is definite


def test_a_refused_connection_raises_pool_unreachable() -> None:
    with grpc.insecure_channel("127.0.0.1:1") as channel, pytest.raises(grpc.RpcError) as failed:
        channel.unary_unary("/test.Service/Call")(b"", timeout=60)
    assert type(from_rpc(failed.value)) is PoolUnreachable


def test_only_availability_and_internal_errors_are_retriable() -> None:
    """Checks every error class."""
    expected = {kind for kind in BY_REASON.values() if issubclass(kind, errors.AvailabilityError)}
    expected.add(errors.InternalError)
    assert {kind for kind in BY_REASON.values() if retriable(make(kind))} == expected
    assert retriable(CallIndefinite("x"))
    assert retriable(PoolUnreachable("x"))
    assert not retriable(CallRefused("x"))


def test_pool_locked_is_raised_once_all_partitions_report_it() -> None:
    attempts = Attempts(deadline=100.0, mutation=False)
    for index in range(2):
        attempts.backoff(make(errors.PoolLocked), index, 3, 0.0)
    with pytest.raises(errors.PoolLocked):
        attempts.backoff(make(errors.PoolLocked), 2, 3, 0.0)


@pytest.mark.parametrize("mutation", [False, True])
@pytest.mark.parametrize("faulty", range(3))
@pytest.mark.parametrize(
    ("majority", "minority"),
    [
        (errors.PoolLocked, PoolUnreachable),
        (errors.PoolLocked, errors.NotFresh),
        (errors.NotActivated, PoolUnreachable),
        (errors.NotFresh, PoolUnreachable),
        (errors.Overloaded, errors.PoolLocked),
    ],
)
def test_one_faulty_partition_does_not_decide_the_error(majority, minority, faulty, mutation) -> None:
    attempts = Attempts(deadline=10.0, mutation=mutation)
    now = 0.0
    with pytest.raises(majority):
        while True:
            index = attempts.count % 3
            now += attempts.backoff(make(minority if index == faulty else majority), index, 3, now)


def test_partitions_that_have_healed_no_longer_count_as_locked() -> None:
    attempts = Attempts(deadline=10.0, mutation=False)
    for count, error in enumerate([errors.PoolLocked] * 2 + [errors.NotFresh] * 3):
        attempts.backoff(make(error), count % 3, 3, 0.0)
    assert attempts.backoff(make(errors.PoolLocked), 2, 3, 0.0) > 0


def test_a_rejection_after_an_indefinite_mutation_attempt_stays_indefinite() -> None:
    """The first attempt may still take effect after the second one was rejected."""
    for mutation, expected in ((True, errors.CommitUnknown), (False, errors.KeyNotFound)):
        attempts = Attempts(deadline=100.0, mutation=mutation)
        attempts.backoff(make(errors.CommitUnknown), 0, 3, 0.0)
        with pytest.raises(expected):
            attempts.backoff(make(errors.KeyNotFound), 1, 3, 0.0)


def test_retries_end_at_the_deadline_with_the_first_indefinite_error() -> None:
    attempts = Attempts(deadline=1.0, mutation=True)
    attempts.backoff(make(errors.NotFresh), 0, 3, 0.0)
    attempts.backoff(make(errors.CommitUnknown), 1, 3, 0.1)
    with pytest.raises(errors.CommitUnknown):
        attempts.backoff(make(errors.NotFresh), 2, 3, 1.0)


def test_backoff_follows_each_full_round_and_is_bounded() -> None:
    attempts = Attempts(deadline=1e9, mutation=False)
    pauses = [attempts.backoff(make(errors.NotFresh), n % 3, 3, 0.0) for n in range(60)]
    assert all(pause == 0.0 for n, pause in enumerate(pauses) if n % 3 != 2)
    assert all(0.0 < pause <= 0.5 for pause in pauses[2::3])


def test_retries_continue_until_a_long_deadline() -> None:
    """Immediate rejections must not exhaust the attempts long before the deadline."""
    attempts, now = Attempts(deadline=600.0, mutation=True), 0.0
    with pytest.raises(PoolUnreachable):
        while True:
            now += attempts.backoff(PoolUnreachable("refused"), attempts.count % 3, 3, now)
    assert now > 599


def test_overload_backoff_grows_and_is_counted() -> None:
    """The pause is at least the round's longest RetryInfo delay, grows, and is capped by the deadline."""
    counts = RetryCounts()
    attempts = Attempts(100.0, mutation=False, counts=counts)
    for round_number in range(1, 7):
        assert attempts.backoff(errors.Overloaded("").retry_after(0.1), 0, 2, now=0.0) == 0.0
        pause = attempts.backoff(errors.Overloaded("").retry_after(0.4), 1, 2, now=0.0)
        assert 0.4 * min(round_number, 4) <= pause <= 0.4 * 4 * 1.5
    assert (counts.overloaded, counts.overload_pauses) == (12, 6)
    late = Attempts(1.0, mutation=False)
    with pytest.raises(errors.Overloaded):
        late.backoff(errors.Overloaded("").retry_after(0.4), 0, 1, now=0.7)


@pytest.mark.parametrize(
    ("requested", "seen"),
    [(0.25, 0.25), (-5.0, limits.RETRY_SECONDS_MIN), (1e6, limits.RETRY_SECONDS_MAX)],
)
def test_the_delay_of_an_overload_crosses_the_wire_within_its_bounds(
    server_and_channel, requested: float, seen: float
) -> None:
    """G8: neither side accepts an out-of-range delay."""
    error = received(server_and_channel, f"retry:{requested}")
    assert isinstance(error, errors.Overloaded)
    assert error.retry_seconds == pytest.approx(seen)


def test_partitions_rotate_and_an_unhealthy_one_is_tried_last() -> None:
    rotation = Rotation(3)
    assert [rotation.choose(set()) for _ in range(6)] == [0, 1, 2, 0, 1, 2]
    rotation.unhealthy(1, 0.0)
    assert 1 not in [rotation.choose(set()) for _ in range(4)]
    assert rotation.choose({0, 2}) == 1
    assert rotation.check_due(UNHEALTHY_SECONDS - 0.1) is None
    assert rotation.check_due(UNHEALTHY_SECONDS) == 1
    assert rotation.check_due(UNHEALTHY_SECONDS) is None, "it is asked for its health once a while"
    assert 1 not in [rotation.choose(set()) for _ in range(4)]
    rotation.healthy(1)
    assert 1 in [rotation.choose(set()) for _ in range(3)]


def test_mutations_start_at_the_first_healthy_partition() -> None:
    """Concurrent mutations can then share one transaction; other calls still rotate."""
    rotation = Rotation(3)
    assert rotation.choose(set()) == 0
    assert [rotation.choose(set(), mutation=True) for _ in range(3)] == [0, 0, 0]
    assert rotation.choose({0}, mutation=True) == 1
    rotation.unhealthy(0, 0.0)
    assert rotation.choose(set(), mutation=True) == 1
    assert rotation.choose(set()) == 1


def test_both_clients_have_the_same_methods() -> None:
    def public(kind: type) -> dict[str, list[str]]:
        return {
            name: list(inspect.signature(member).parameters)
            for name, member in inspect.getmembers(kind, callable)
            if not name.startswith("_")
        }

    assert public(Pool) == public(AsyncPool)


def test_missing_or_invalid_connection_files_are_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for content in (None, "junk", "[]", "{}", json.dumps({"format": 99})):
        path = tmp_path / "connection.json"
        if content is not None:
            path.write_text(content)
        with pytest.raises(NoConnection):
            load_connection(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert default_data_directory() == tmp_path / "mhsm"
