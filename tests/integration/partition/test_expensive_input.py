"""One client's most expensive inputs cost no other client a signature, and no partition its lease (G8)."""

from __future__ import annotations

import http.client
import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial

import pytest

from hsm_pool import limits
from hsm_pool.client.pool import Pool
from hsm_pool.errors import AvailabilityError, MHSMError
from tests.fuzz.rest_requests import prepare
from tests.support.expensive_inputs.requests import RestInput, grpc_inputs, rest_inputs
from tests.support.rest_client import RestClient
from tests.support.retries import report_retry
from tests.support.running_pool import RunningPool

pytestmark = [pytest.mark.pool, pytest.mark.slow]

_TARGET = 0
"""The partition that gets both the inputs and the signatures."""
_ATTEMPTS = 3
"""An input that stalls a partition does so every time. A busy machine does not, so only that is a failure."""
_POLL_SECONDS = 0.1
_INPUT_SECONDS = 240


class Bystander:
    """Another client, who signs and watches the leases while an input is being processed."""

    def __init__(self, client: Pool, administrator: Pool) -> None:
        self._client, self._administrator = client, administrator
        self.signatures = 0

    def harm_of(self, send: Callable[[], str]) -> list[str]:
        """Send an input; return what went wrong from before it was sent until after its response."""
        done, started = threading.Event(), threading.Barrier(5)
        watches = [self._sign, *(self._lease_watch(index) for index in range(3))]
        with ThreadPoolExecutor(len(watches)) as threads:
            watching = [threads.submit(_watch, check, started, done) for check in watches]
            try:
                started.wait(60)
                problem = send()
            finally:
                done.set()
            return list(filter(None, [*(one.result() for one in watching), problem]))

    def _sign(self) -> str:
        try:
            self._client.sign("keys/ec", "ES256", bytes(32))
        except MHSMError as error:
            return f"a signature failed: {error!r}"
        self.signatures += 1
        return ""

    def _lease_watch(self, index: int) -> Callable[[], str]:
        """Return a check that each status arrives before the lease in the previous one has ended.

        A status that only says "fresh" would miss a lease that ended and was renewed in between.
        """
        valid_until = float("inf")

        def check() -> str:
            nonlocal valid_until
            sent_at = time.monotonic()
            try:
                status = self._administrator.partition_status(index)
            except MHSMError as error:
                return f"partition {index} did not report its lease: {error!r}"
            if not status.fresh or time.monotonic() >= valid_until:
                return f"partition {index} did not keep its lease"
            valid_until = sent_at + status.lease_remaining_ms / 1000
            return ""

        return check


def _watch(check: Callable[[], str], started: threading.Barrier, done: threading.Event) -> str:
    problem = check()
    started.wait(60)
    while not problem and not done.wait(_POLL_SECONDS):
        problem = check()
    return problem or check()


def _rest_sender(pool: RunningPool, caller: RestClient, given: RestInput) -> Callable[[], str]:
    """Encode the request now: doing that in this process must not delay the bystander."""
    request, size = given.request, given.chunk_bytes
    body = b"" if request.body is None else json.dumps(request.body, separators=(",", ":")).encode()
    framing = ("Content-Length", str(len(body)))
    if size:
        chunks = [*(body[at : at + size] for at in range(0, len(body), size)), b""]
        body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks)
        framing = ("Transfer-Encoding", "chunked")
    headers = [("Host", request.host), ("Content-Type", "application/json"), framing, *given.headers]
    if "Authorization" not in dict(headers):
        headers += caller.authorization.items()
    context = ssl.create_default_context(cafile=pool.connection.client_ca_file)

    def send() -> str:
        with closing(
            http.client.HTTPSConnection("localhost", caller.port, timeout=_INPUT_SECONDS, context=context)
        ) as https:
            https.putrequest(request.method, f"{request.path}?api-version=7.5", skip_host=True)
            for name, value in headers:
                https.putheader(name, value)
            https.endheaders(body)
            response = https.getresponse()
            content = response.read()
        return "" if response.status == given.status else f"status {response.status}: {content[:300]!r}"

    return send


def _send_grpc(call: Callable[[], object], expected: type[Exception]) -> str:
    try:
        call()
    except expected:
        return ""
    except AvailabilityError as error:
        return repr(error)
    return "the call succeeded"


@pytest.fixture
def clients(pool: RunningPool) -> Iterator[Callable[[str, float], Pool]]:
    """Connect with the shipped client, which gets no second partition to fall back on."""
    with ExitStack() as stack:
        yield lambda name, seconds: stack.enter_context(
            Pool(pool.connection, name, partition=_TARGET, timeout_seconds=seconds)
        )


@pytest.mark.full
def test_signatures_and_leases_outlast_the_most_expensive_inputs(
    pool: RunningPool, clients: Callable[[str, float], Pool]
) -> None:
    caller = prepare(pool).at(_TARGET)
    senders = {name: _rest_sender(pool, caller, given) for name, given in rest_inputs().items()}
    senders |= {
        name: partial(_send_grpc, *given)
        for name, given in grpc_inputs(clients("administrator", _INPUT_SECONDS)).items()
    }
    bystander = Bystander(
        clients("application", limits.LEASE_SECONDS), clients("administrator", limits.LEASE_SECONDS)
    )
    for name, send in senders.items():
        for attempt in range(1, _ATTEMPTS + 1):
            harm = bystander.harm_of(send)
            if not harm:
                break
            assert attempt < _ATTEMPTS, f"{name}: {harm}"
            report_retry(f"input {name!r} after {harm}")
            pool.await_states(["SERVING"] * 3)
    assert bystander.signatures >= 2 * len(senders)
