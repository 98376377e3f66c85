"""A pool whose store is an externally managed etcd cluster: here, the members of another pool."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from mhsm.keys.v1 import keys_pb2
from tests.support.running_pool import RunningPool, TestOfficer
from tests.support.store_access import StoreAccess

pytestmark = [pytest.mark.pool(count=2), pytest.mark.slow]


def test_a_pool_runs_on_an_external_etcd_cluster(
    pool: RunningPool,
    make_pool: Callable[..., RunningPool],
    officers: list[TestOfficer],
    tmp_path: Path,
    full: bool,
) -> None:
    """The pool starts no etcd member, and the two pools' keys stay separate. --full adds a restart."""
    connection = pool.connection
    configuration = {
        # The format of ETCDCTL_ENDPOINTS.
        "endpoints": ",".join(f"https://{entry.store_endpoint}" for entry in connection.partitions),
        **{name: connection.store[name] for name in ("ca_file", "certificate_file", "key_file")},
    }
    file = tmp_path / "store.json"
    file.write_text(json.dumps(configuration))
    other = make_pool(attended=False, options=("--external-store", str(file)))
    assert [other.process_id(index, "store_member") for index in range(3)] == [None] * 3
    other.activate(officers, 2)
    digest = hashlib.sha256(b"text").digest()
    with other.client() as client:
        key = client.create_key("external", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
        client.sign("keys/external", "ES256", digest)
    with pool.client() as client:
        assert "external" not in [key.name.split("/")[1] for key in client.list_keys()]
    with StoreAccess(connection) as own, StoreAccess(other.connection, index=0) as foreign:
        assert not set(own.records()) & set(foreign.records())
    if not full:
        return
    other.down()
    other.up()
    other.await_states(["SERVING"] * 3)
    with other.client() as client:
        assert client.get_key("keys/external").name == key.name
    other.down()
