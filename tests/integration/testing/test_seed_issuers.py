"""A seed registers the keys of token issuers, and a reset restores them."""

from __future__ import annotations

import json

import pytest
from joserfc.jwk import RSAKey

from hsm_pool import seed
from hsm_pool.cloud.client import CloudClient
from hsm_pool.common.azure.azure_hosts import GRAPH
from hsm_pool.data_directory import development_client

SEEDED = "https://cluster.example/a&b=c/"
OTHER = "https://other.example"


@pytest.mark.pool
@pytest.mark.shared_pool("testing")
def test_a_reset_restores_the_seeded_keys(testing_pool, tmp_path):
    def apply(url, key_id, **options):
        file = tmp_path / f"{key_id}.json"
        if not file.exists():
            key = RSAKey.generate_key(2048, {"kid": key_id})
            file.write_text(json.dumps({"keys": [key.as_dict(private=False)]}))
        (change,) = seed.apply(administrator, {"issuers": {url: file}}, **options).changes
        return change.action

    def key_ids():
        graph = CloudClient.of_principal(administrator.connection, development_client.NAME)
        return {item["issuer"]: item["keys"][0]["kid"] for item in graph.items("/_mhsm/issuers", GRAPH)}

    with testing_pool.client("administrator") as administrator:
        assert apply(SEEDED, "first") == "created"
        assert apply(SEEDED, "first") == "unchanged"
        assert apply(SEEDED, "second", baseline="keep") == "updated"
        assert apply(OTHER, "first", baseline="keep") == "created"
        assert key_ids() == {SEEDED: "second", OTHER: "first"}
        administrator.reset()
        assert key_ids() == {SEEDED: "first"}

        seed.apply(administrator, {}, baseline="replace")
        administrator.reset()
        assert key_ids() == {}
