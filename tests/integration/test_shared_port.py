"""The pool's one URL: whoever asks there does not notice what happens to a partition (G1, G2)."""

from __future__ import annotations

import os
import signal
import ssl
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.fabric_access import drain_now, mhsm_fabric
from tests.support.rest_client import Reply, RestClient, send
from tests.support.running_pool import RunningPool, until

pytestmark = [pytest.mark.pool, pytest.mark.slow]

_REQUESTS = 24
"""New connections; the kernel gives each partition a third of them."""
_WAITED_SECONDS = 2.0
"""So long connections wait at least."""


@pytest.fixture(scope="module")
def user(pool: RunningPool) -> RestClient:
    """Has all roles, and a key to read."""
    client = RestClient(pool, name="development")
    assert client.call("POST", "/keys/shared/create", {"kty": "EC"}).status == 200
    return client


@pytest.fixture
def whole(pool: RunningPool) -> Iterator[RunningPool]:
    """The pool; all its partitions serve again when the test has ended."""
    yield pool
    pool.await_states(["SERVING"] * 3)


def port(pool: RunningPool) -> int:
    assert pool.connection.rest
    return int(pool.connection.rest.url.rpartition(":")[2])


def ask(pool: RunningPool, user: RestClient) -> Reply | None:
    """Ask over a new connection; None if it was turned away, as clients are who then try again."""
    path = "/keys/shared?api-version=7.5"

    def answered() -> Reply | None:
        reply = send(port(pool), pool.connection.client_ca_file, "GET", path, None, user.authorization)
        return None if reply.status == 503 else reply  # its partition has no lease at the moment

    try:
        return until(answered, 60, "an answer")
    except (ConnectionError, ssl.SSLError):
        return None


def asked(pool: RunningPool, user: RestClient) -> list[Reply | None]:
    return [ask(pool, user) for _ in range(_REQUESTS)]


def all_answered(pool: RunningPool, user: RestClient) -> float | None:
    """Return when new connections began to be answered, each of them; None if one was turned away.

    So they are for a moment when a busy machine lets the leases of partitions run out.
    """
    began = time.monotonic()
    return began if {reply and reply.status for reply in asked(pool, user)} == {200} else None


def partition_process(pool: RunningPool, index: int) -> int:
    found = pool.connection.partitions[index].process_ids["partition"]
    assert found
    return found


def test_a_drained_partition_takes_no_connections(whole: RunningPool, user: RestClient) -> None:
    """All partitions answer at one port, and none is asked by name."""
    until(lambda: all_answered(whole, user), 60, "all three")
    drain_now(whole, 1)
    until(lambda: all_answered(whole, user), 60, "the other two")
    assert mhsm_fabric(whole, "resume", "1").returncode == 0


@pytest.mark.full
def test_everybody_is_answered_after_a_roll_out(whole: RunningPool, user: RestClient) -> None:
    """Each partition ended to listen when it was drained, and again when its process ended."""
    assert mhsm_fabric(whole, "restart", "--all").returncode == 0
    whole.await_states(["SERVING"] * 3)
    until(lambda: all_answered(whole, user), 60, "all listen")


def test_a_killed_partition_keeps_nobody_waiting(whole: RunningPool, user: RestClient) -> None:
    """Whoever connects to it waits until it is back, and is turned away only if that takes too long."""
    began = until(lambda: all_answered(whole, user), 60, "all three")
    os.kill(partition_process(whole, 0), signal.SIGKILL)
    with ThreadPoolExecutor(_REQUESTS) as threads:
        replies = list(threads.map(lambda _: ask(whole, user), range(_REQUESTS)))
    assert {reply.status for reply in replies if reply} == {200}
    assert None not in replies or time.monotonic() - began > _WAITED_SECONDS


def test_a_paused_partition_keeps_nobody_waiting(whole: RunningPool, user: RestClient) -> None:
    """The kernel goes on giving it connections: they are taken away from it. A client here waits a minute."""
    paused = partition_process(whole, 2)

    def given() -> list[Reply | None] | None:
        """Pause it, once more if it had no lease just then: it does not listen without one."""
        os.kill(paused, signal.SIGCONT)
        whole.await_states(["SERVING"] * 3)
        os.kill(paused, signal.SIGSTOP)
        replies = asked(whole, user)
        return replies if None in replies else None

    try:
        replies = until(given, 60, "the kernel gives the paused partition connections")
        assert {reply.status for reply in replies if reply} == {200}
        until(lambda: all_answered(whole, user), 60, "it is given none any more")
    finally:
        os.kill(paused, signal.SIGCONT)
