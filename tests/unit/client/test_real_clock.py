"""Both clients while a test has replaced the process's clock."""

import time
from unittest import mock

import pytest

from hsm_pool import errors
from hsm_pool.client import real_clock
from hsm_pool.client.errors import NoResponse
from hsm_pool.client.transport import hedging
from tests.support.replaced_clocks import CLOCKS, replaced_clock
from tests.unit.client.protocol_server import refuse

pytestmark = [pytest.mark.needs("test-tools"), pytest.mark.usefixtures("long_timeouts")]

SIGN = ("k", "ES256", bytes(32))
OTHER_CLOCKS = {
    "grpc-ignored": lambda: replaced_clock("freezegun-future-frozen", ignore=["grpc"]),
    "auto-tick": lambda: replaced_clock("freezegun-past-frozen", auto_tick_seconds=3600),
    "mock": lambda: mock.patch.multiple(time, time=lambda: 4_000_000_000, monotonic=lambda: 0),
}


@pytest.fixture(params=[*CLOCKS, *OTHER_CLOCKS])
def clock(request):
    if request.param in OTHER_CLOCKS:
        return OTHER_CLOCKS[request.param]()
    return replaced_clock(request.param)


def test_the_real_clocks_are_unaffected(clock):
    wall_before = time.time()
    monotonic_before = time.monotonic()
    with clock:
        assert abs(time.time() - wall_before) > 86_400
        wall = real_clock.time()
        monotonic = real_clock.monotonic()
    assert wall_before <= wall <= time.time()
    assert monotonic_before <= monotonic <= time.monotonic()


def test_calls_are_retried_and_hedged_and_time_out(servers, open_client, clock, monkeypatch):
    def fail_first_round(*arguments):
        if sum(servers.count("Sign")) <= 3:
            refuse(errors.NotFresh)(*arguments)

    with clock:
        servers.script(fail_first_round)
        assert open_client()("sign", *SIGN) == bytes(64)

        for name in ("INITIAL_DELAY_SECONDS", "DELAY_SECONDS_MIN"):
            monkeypatch.setattr(hedging, name, 0.01)
        servers.partitions[0].script = servers.partitions[0].hang
        call = open_client()
        assert [call("sign", *SIGN) for _ in range(3)] == [bytes(64)] * 3

        with pytest.raises(NoResponse, match="deadline"):
            open_client(partition=0, timeout_seconds=0.05)("sign", *SIGN)
