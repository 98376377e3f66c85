"""How a partition reports its peers' errors, and which of their requests it rejects."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from unittest import mock

import grpc
import pytest

from hsm_pool.common import settings
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import EvidenceRefused, InvalidField, NotFresh, PartitionStarting, PoolLocked
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.api.grpc.errors import error_status
from hsm_pool.partition.core.model import POOL, name_of
from hsm_pool.partition.runtime import peer_reads
from hsm_pool.partition.runtime.key_transfer import PeerSilent
from hsm_pool.partition.runtime.peer_client import PeerKeyTransfer
from hsm_pool.partition.store.sealing import PoolKeys, seal_material
from mhsm.peer.v1.peer_pb2 import CheckVersionsRequest
from tests.unit.partition.store.store_history import (
    POOL_ID,
    StoreHistory,
    header_of,
    loaded,
    pool_of,
    version,
)


class FailedCall(grpc.RpcError):
    """A peer's error response, or a timeout if there is no ``error``."""

    def __init__(self, error=None):
        self._error = error

    def code(self):
        return grpc.StatusCode[self._error.code if self._error else "DEADLINE_EXCEEDED"]

    def details(self):
        return self._error.message if self._error else ""

    def trailing_metadata(self):
        if self._error is None:
            return []
        return [("grpc-status-details-bin", error_status(self._error).SerializeToString())]


@pytest.fixture(scope="module")
def healing(tmp_path_factory):
    directory = tmp_path_factory.mktemp("healing") / "pool"
    provision(directory, NewPool(attended=True, recoverable_days=90, etcd_binary="etcd"))
    return PeerKeyTransfer(settings.load(settings.PartitionSettings, directory / "nodes/0/partition.json"))


@pytest.mark.parametrize(
    ("failure", "error"),
    [
        pytest.param(FailedCall(PartitionStarting("starting")), None, id="no keys"),
        pytest.param(FailedCall(), PeerSilent, id="timeout"),
        pytest.param(FailedCall(EvidenceRefused("outdated")), EvidenceRefused, id="own evidence"),
        pytest.param(EvidenceRefused("outdated"), EvidenceRefused, id="evidence of the peer"),
    ],
)
def test_the_keys_count_as_lost_only_if_both_peers_report_that(healing, monkeypatch, failure, error):
    """Otherwise the partition would ask for a quorum while a peer may still be serving."""
    monkeypatch.setattr(
        healing, "_fetch_from", mock.Mock(side_effect=[failure, FailedCall(PoolLocked("locked"))])
    )
    with pytest.raises(error) if error else nullcontext():
        assert healing(None, None) is None


@pytest.mark.parametrize(
    ("change", "error"),
    [({"count": peer_reads.VERSIONS_MAX + 1}, InvalidField), ({"digest": bytes(32)}, NotFresh)],
    ids=["too many versions", "another write"],
)
def test_an_invalid_request_to_check_versions_is_rejected(change, error):
    keys = PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    stored = version(0, {})
    name = name_of(stored)
    material = seal_material(keys, stored.object_id, stored.version_id, stored.payload, SecretBytes(b"key"))
    history = StoreHistory(keys, keys)
    history.commit({POOL: pool_of(1), name: replace(stored, sealed_material=material)}, header_of(1))
    snapshot = loaded(history, retains_sealed=True).snapshot
    stored_digest = snapshot.table.get(keys.opaque_id(name))

    def check(count=peer_reads.VERSIONS_MAX, digest=stored_digest):
        entry = {"object_id": name[1], "version_id": name[2], "digest": digest}
        return peer_reads.respond(snapshot, CheckVersionsRequest(versions=[entry] * count))

    assert check().can_read
    with pytest.raises(error):
        check(**change)
