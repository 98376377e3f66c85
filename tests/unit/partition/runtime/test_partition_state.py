"""State of a partition when its keys arrive while it still looks for them."""

from __future__ import annotations

from pathlib import Path

import pytest

from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.common import settings
from hsm_pool.common.secret import SecretBytes
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.errors import Cause, EvidenceRefused
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.model import POOL, PoolRecord
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.firmware.image import SECURITY_VERSION
from hsm_pool.partition.firmware.slots import Slots
from hsm_pool.partition.runtime.healing import PeerSilent
from hsm_pool.partition.runtime.partition import Partition, PartitionState
from hsm_pool.partition.store import chain
from hsm_pool.partition.store.chain import Head, TableDigest
from hsm_pool.partition.store.etcd_client import Ambiguous, Committed
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.peer.v1 import peer_pb2
from mhsm.record.v1 import record_pb2
from security_domain import domain
from tests.support.running_pool import make_officers
from tests.unit.partition.firmware.publisher import Publisher

HEADER = b"header"


def no_peer_cosigns(index: int, request: peer_pb2.CosignRequest) -> peer_pb2.CosignResponse:
    """Nobody else runs here."""
    raise PoolUnreachable("the peers do not run")


def test_keys_that_arrive_while_peers_are_asked_are_not_forgotten(tmp_path: Path) -> None:
    """G1: activation (or a quorum) brings the keys in one thread while another finds no peer with them."""
    directory = tmp_path / "pool"
    new = NewPool(attended=True, recoverable_days=90, etcd_binary="etcd")
    pool_id = provision(directory, new)
    chosen = settings.load(PartitionSettings, directory / "nodes/0/partition.json")
    keys = PoolKeys.generate(pool_id, 1, SecretBytes(bytes(32)))

    def peers_know_nothing_but_a_quorum_unlocks(*_: object) -> None:
        partition.adopt(keys, "quorum")

    partition = Partition(chosen, peers_know_nothing_but_a_quorum_unlocks, no_peer_cosigns)
    try:
        partition.header = record_pb2.PoolHeader(pool_id=pool_id)
        # It has looked for longer than it takes to call the pool locked.
        partition._healing_since = 0.0
        partition._step()
        assert partition.state is PartitionState.SERVING
        assert partition.holding_keys() is not None
        # The same, one moment later: the header is seen only after the keys were adopted.
        partition._step()
        assert partition.state is PartitionState.SERVING
    finally:
        partition.close()


def test_a_pool_is_locked_as_soon_as_all_say_that_nobody_has_its_keys(tmp_path: Path) -> None:
    """While a peer is silent it may have them: that one is asked for longer."""
    directory = tmp_path / "pool"
    pool_id = provision(directory, NewPool(attended=True, recoverable_days=90, etcd_binary="etcd"))
    chosen = settings.load(PartitionSettings, directory / "nodes/0/partition.json")

    def silent(*_: object) -> None:
        raise PeerSilent

    def nobody_has_them(*_: object) -> None: ...

    partition = Partition(chosen, nobody_has_them, no_peer_cosigns)
    try:
        partition.header = record_pb2.PoolHeader(pool_id=pool_id)
        partition._step()
        assert partition.state is PartitionState.HEALING, "one answer may have come a moment too early"
        partition._healing_since = boot_time() - 0.5
        partition._heal_from_peers = silent
        partition._step()
        assert partition.state is PartitionState.HEALING
        partition._heal_from_peers = nobody_has_them
        partition._step()
        assert partition.state is PartitionState.LOCKED
    finally:
        partition.close()


def test_firmware_below_the_floor_never_holds_a_lease(tmp_path: Path) -> None:
    """G5: what was just loaded says that this partition must not serve; before its first renewal."""
    (tmp_path / "publisher").mkdir()
    repository = Publisher(tmp_path / "publisher").directory
    directory = tmp_path / "pool"
    new = NewPool(attended=True, recoverable_days=90, etcd_binary="etcd", firmware_repository=repository)
    pool_id = provision(directory, new)
    chosen = settings.load(PartitionSettings, directory / "nodes/0/partition.json")
    keys = PoolKeys.generate(pool_id, 1, SecretBytes(bytes(32)))
    pool = PoolRecord(header_digest=chain.value_digest(HEADER), security_version_floor=SECURITY_VERSION + 1)
    genesis = Head(0, chain.genesis_digest(pool_id), b"")
    made = chain.build_transaction(keys, 1, genesis, TableDigest(), {POOL: pool}, [b"audit"])
    table = {**made.puts, chain.HEADER_KEY: HEADER}
    partition = Partition(chosen, lambda *_: None, no_peer_cosigns)
    try:
        partition.adopt(keys, "seal")
        serving = partition.holding_keys()
        assert serving is not None
        serving.replica.on_header = lambda _: None
        serving.replica.load(1, table, None)
        assert partition.state is PartitionState.QUARANTINED
        assert "below the pool's security version" in partition.reason
        assert Slots(directory / "nodes/0/firmware").floor() == 0, "what it cannot obey it does not note"
    finally:
        partition.close()


def test_a_partition_that_is_refused_does_not_call_for_a_quorum(tmp_path: Path) -> None:
    """While others hold the keys the pool is not locked: an empty disk calls for a replacement."""
    directory = tmp_path / "pool"
    pool_id = provision(directory, NewPool(attended=True, recoverable_days=90, etcd_binary="etcd"))
    chosen = settings.load(PartitionSettings, directory / "nodes/2/partition.json")
    keys = PoolKeys.generate(pool_id, 1, SecretBytes(bytes(32)))

    def refused(*_: object) -> None:
        raise EvidenceRefused("the evidence is of an earlier start of the partition than was seen")

    def nobody_has_them(*_: object) -> None: ...

    partition = Partition(chosen, refused, no_peer_cosigns)
    try:
        partition.header = record_pb2.PoolHeader(pool_id=pool_id)
        partition._healing_since = 0.0
        partition._step()
        assert (partition.state, partition.cause) == (PartitionState.LOCKED, Cause.DISK_IS_EMPTY)
        assert "quorum" not in partition.refusal().message
        partition.state_directory.write_head(keys, 7, bytes(32))
        partition._step()
        assert "evidence" in partition.reason
        assert partition.cause is Cause.EVIDENCE_REFUSED
        assert "quorum" not in partition.refusal().message
        partition._heal_from_peers = nobody_has_them
        partition._step()
        assert "a quorum must unlock it" in partition.reason
        assert "a quorum of officers" in partition.refusal().message
    finally:
        partition.close()


def test_a_locked_partition_is_unlocked_with_the_newest_security_domain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G4: others changed officers and keys while it was refused, and died: it knew the old ones only."""
    directory = tmp_path / "pool"
    pool_id = provision(directory, NewPool(attended=True, recoverable_days=90, etcd_binary="etcd"))
    chosen = settings.load(PartitionSettings, directory / "nodes/0/partition.json")
    certificates = [officer.certificate_der for officer in make_officers(3)]
    old, new = (
        record_pb2.PoolHeader(
            pool_id=pool_id, security_domain_file=domain.create(pool_id, generation, certificates, 2).file
        )
        for generation in (1, 2)
    )
    partition = Partition(chosen, lambda *_: None, no_peer_cosigns)
    try:
        for header in (old, new):
            monkeypatch.setattr(partition.store, "get", lambda _, now=header: now.SerializeToString())
            partition._healing_since = 0.0
            partition._step()
            assert partition.state is PartitionState.LOCKED
            assert partition.header == header
    finally:
        partition.close()


def test_a_ceremony_outlives_a_moment_without_a_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G4: its last share activates the pool, or was given in vain like all before it."""
    directory = tmp_path / "pool"
    pool_id = provision(directory, NewPool(attended=True, recoverable_days=90, etcd_binary="etcd"))
    chosen = settings.load(PartitionSettings, directory / "nodes/0/partition.json")
    keys = PoolKeys.generate(pool_id, 1, SecretBytes(bytes(32)))
    partition = Partition(chosen, lambda *_: None, no_peer_cosigns)
    back_at = boot_time() + 1

    def transact(*_: object, **__: object) -> Committed:
        if boot_time() < back_at:
            raise Ambiguous("UNAVAILABLE")
        return Committed(1)

    try:
        monkeypatch.setattr(partition.store, "transact", transact)
        partition.activate(
            record_pb2.PoolHeader(pool_id=pool_id), keys, Operation("", "client/administrator")
        )
        assert partition.holding_keys() is not None
    finally:
        partition.close()
