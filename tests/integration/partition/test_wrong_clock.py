"""G2: a partition with a wrong clock is named, gives no wrong response, and serves once it is corrected."""

from __future__ import annotations

import json
import re
import signal
from datetime import UTC, datetime, timedelta

import pytest

from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyNotUsable, NotFresh
from hsm_pool.tools.chaos.moved_clock import moved_clock
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.full]


def test_a_fast_clock_across_a_restart(make_pool, officers, tmp_path):
    with moved_clock(tmp_path / "clock") as clock:
        pool = make_pool(attended=True)
    pool.activate(officers, 2)
    soon = datetime.now(UTC) + timedelta(hours=1)
    with pool.client() as client:
        client.create_key(
            "current", key_type="EC", curve="P-256", key_attributes=calls.attributes(expires=soon)
        )
        client.create_key(
            "future", key_type="EC", curve="P-256", key_attributes=calls.attributes(not_before=soon)
        )

    clock.move(2 * 3600 * 1000, 2)
    until(lambda: not pool.status(2).fresh, 60, "the end of the lease")
    status = ("status", "--data-dir", str(pool.directory))
    rows = json.loads(mhsm(*status, "--json", check=False).stdout)["partitions"]
    assert [row["clock_skew_seconds"] for row in rows] == [0, 0, pytest.approx(7200, abs=10)]
    named = re.findall(r"partition (\d): the clock of \S+ is 7\S+ s ahead", mhsm(*status, check=False).stdout)
    assert named == ["2"]
    # A fast clock must not reject a token as expired, so the partition does not judge any.
    with Pool(pool.connection, partition=2, token="any") as client, pytest.raises(NotFresh, match="clock"):
        client.partition_status(2)

    before = pool.status(2).incarnation
    pool.send_signal(2, "partition", signal.SIGKILL)
    until(lambda: (now := pool.status(2)) and now.incarnation > before and now.key_count, 60, "the restart")
    clock.move(0, 2)
    pool.await_states(["SERVING"] * 3)
    for index in range(3):
        with pool.client(partition=index) as client:
            client.sign("keys/current", "ES256", bytes(32))
            with pytest.raises(KeyNotUsable, match="not valid before"):
                client.sign("keys/future", "ES256", bytes(32))
    pool.down()
