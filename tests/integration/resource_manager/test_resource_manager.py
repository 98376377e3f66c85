"""Resource Manager in a real pool."""

from __future__ import annotations

import http.client
import itertools
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]

PLACED = {"location": "westeurope"}
KINDS = ("Microsoft.Web/sites", "Microsoft.ManagedIdentity/userAssignedIdentities")


def test_a_killed_resource_manager_loses_no_acknowledged_change(pool):
    owner, acknowledged = GatewayClient(pool.directory), {}

    def write(prefix):
        with suppress(OSError, http.client.HTTPException):
            for number in itertools.count():
                group = f"{owner.subscription}/resourceGroups/{prefix}-{number}"
                kept, deleted = (
                    f"{group}/providers/{KINDS[number % 2]}/{name}" for name in ("kept", "deleted")
                )
                for url in (group, kept):
                    acknowledged[url] = owner.call("PUT", url, PLACED).value
                assert owner.call("PUT", deleted, PLACED).status in {200, 201}
                assert owner.call("DELETE", deleted).status == 200
                acknowledged[deleted] = None

    def is_serving():
        with suppress(OSError, http.client.HTTPException):
            return owner.call("GET", owner.subscription).status == 200

    killed = []
    for attempt in range(3):
        until(
            lambda: is_serving() and pool.connection.token_issuer["process_id"] not in killed, 60, "a restart"
        )
        wanted = len(acknowledged) + 30
        with ThreadPoolExecutor(3) as threads:
            writers = [threads.submit(write, f"group{attempt}{writer}") for writer in range(3)]
            try:
                until(lambda wanted=wanted: len(acknowledged) >= wanted, 60, "writes")
            finally:
                killed.append(pool.connection.token_issuer["process_id"])
                os.kill(killed[-1], signal.SIGKILL)
        for writer in writers:
            writer.result()

    until(lambda: is_serving() and pool.connection.token_issuer["process_id"] not in killed, 60, "a restart")
    for url, document in acknowledged.items():
        reply = owner.call("GET", url)
        assert (None if reply.status == 404 else reply.value) == document
