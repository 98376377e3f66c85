"""The in-process pool behaves like a real one where API tests rely on it."""

from __future__ import annotations

import json

from tests.support.rest_client import RestClient
from tests.support.running_pool import mhsm, until


def test_all_apis_reach_the_same_state(api_pool):
    before = api_pool.records()
    created = RestClient(api_pool, name="development").call("POST", "/keys/k/create", {"kty": "EC-HSM"})
    assert created.status == 200
    assert api_pool.records() != before
    with api_pool.client(partition=2) as client:
        name = client.get_key("keys/k").name
    shown = json.loads(mhsm("key", "list", "--json", "--data-dir", str(api_pool.directory)).stdout)
    assert name in str(shown)


def test_a_deleted_key_is_purged_when_the_clock_passes_its_retention(api_pool):
    with api_pool.client() as client:
        client.create_key("old", key_type="EC", curve="P-256")
        client.delete_key("keys/old")
        assert list(client.list_deleted_keys())
        api_pool.clock.advance(days=91)
        until(lambda: not list(client.list_deleted_keys()), 60, "the purge")
