"""Receipts flow between real partitions, also after a restart, but not to or from an isolated one."""

from __future__ import annotations

import signal

import pytest

from mhsm.record.v1.record_pb2 import Renewal
from tests.support.running_pool import until
from tests.support.store_access import StoreAccess

pytestmark = [pytest.mark.pool, pytest.mark.slow]
ALL = {0: [1, 2], 1: [0, 2], 2: [0, 1]}


def await_receipts(pool, expected):
    def reported():
        client.create_key("written", key_type="EC", curve="P-256")
        client.delete_key("written")
        client.purge_deleted_key("written")
        values = store.dump()
        return {index: list(Renewal.FromString(values[f"fresh/{index}"]).receipts_from) for index in expected}

    with pool.client(partition=1) as client, StoreAccess(pool.connection, 1) as store:
        until(lambda: reported() == expected, 60, lambda: str(reported()))


def test_receipts_stop_and_resume_with_the_peer_channel(testing_pool):
    await_receipts(testing_pool, ALL)
    testing_pool.mhsm("fault", "hold", "isolate-partition", "--partition", "0")
    try:
        await_receipts(testing_pool, {1: [2], 2: [1]})
    finally:
        testing_pool.mhsm("fault", "release")
    await_receipts(testing_pool, ALL)
    incarnation = testing_pool.status(2).incarnation
    testing_pool.send_signal(2, "partition", signal.SIGKILL)
    until(lambda: (status := testing_pool.status(2)) and status.incarnation > incarnation, 60, "a restart")
    testing_pool.wait_until_healthy()
    await_receipts(testing_pool, ALL)
