"""G1: a transaction that a follower would read differently is never sent."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import WriteNotVerified
from hsm_pool.partition.core.model import (
    POOL,
    JournalRecord,
    ObjectRecord,
    ObjectVersion,
    SecretPayload,
    Write,
    name_of,
)
from hsm_pool.partition.runtime import peer_reads
from hsm_pool.partition.store import chain, codec, read_back, sealing
from hsm_pool.partition.store.confirmations import Confirmations
from hsm_pool.partition.store.renewals import Renewals
from hsm_pool.partition.store.state_file import StateDirectory
from tests.support.core_commands import oid
from tests.support.states import new_replica
from tests.unit.partition.store.store_history import (
    POOL_ID,
    StoreHistory,
    header_of,
    loaded,
    pool_of,
    revision_of,
    version,
)

OLD = ObjectRecord(oid("old"), ("a" * 32,))
SECRET = oid("contoso/secrets/password")


@pytest.fixture
def snapshot():
    keys = sealing.PoolKeys.generate(POOL_ID, 1, SecretBytes(bytes(32)))
    history = StoreHistory(keys, keys)
    history.commit({POOL: pool_of(1), name_of(OLD): OLD}, header_of(1))
    return history.replica().snapshot


def build(snapshot, sealed_for=SECRET):
    sealed = sealing.seal_material(snapshot.keys, sealed_for, "1", SecretPayload(), SecretBytes(b"value"))
    version = ObjectVersion(SECRET, "1", SecretPayload(), sealed, enabled=False, created_ms=1)
    return read_back.build_verified(snapshot, 0, {name_of(version): version, name_of(OLD): None}, [b"audit"])


def test_sound_code_passes(snapshot):
    transaction = build(snapshot)
    assert (transaction.sequence, len(transaction.puts), len(transaction.deletes)) == (2, 3, 1)


BUGS = {
    "wrong value": (
        codec,
        "encode",
        lambda real, record: real(replace(record, enabled=True)),
        "type version",
    ),
    "unknown enum": (
        codec,
        "_payload_fields",
        lambda real, item: real(item) | {"origin": 99},
        "type version",
    ),
    "exception": (codec, "encode", lambda *_: 1 / 0, "a transaction"),
    "wrong head": (chain, "_head_value", lambda real, *given: real(*given)[:-1], "a transaction"),
    "lost audit record": (chain, "build_transaction", lambda real, *given: real(*given[:5], []), "audit"),
    "lost deletion": (
        chain,
        "build_transaction",
        lambda real, *given: replace(real(*given), deletes=()),
        "a transaction",
    ),
    "ignored deletion": (
        chain,
        "build_transaction",
        lambda real, *given: real(
            *given[:4], {name: new for name, new in given[4].items() if new}, *given[5:]
        ),
        "deletion",
    ),
    "wrong id": (
        chain,
        "build_transaction",
        lambda real, *given: replace(real(*given), transaction_id=b""),
        "log entry",
    ),
    "truncated material": (sealing, "_pad", lambda real, body: real(body[:-1]), "sealed material"),
}


@pytest.mark.parametrize(("module", "function", "bug", "part"), BUGS.values(), ids=BUGS)
def test_a_bug_is_found(snapshot, monkeypatch, module, function, bug, part):
    real = getattr(module, function)
    monkeypatch.setattr(module, function, lambda *given: bug(real, *given))
    with pytest.raises(WriteNotVerified, match=part) as caught:
        build(snapshot)
    assert caught.value.definite
    assert SECRET.name not in caught.value.message


def test_material_that_is_sealed_for_another_object_is_found(snapshot):
    with pytest.raises(WriteNotVerified):
        build(snapshot, sealed_for=OLD.object_id)


def test_a_renewal_with_an_invalid_mac_is_not_sent(snapshot, tmp_path, monkeypatch):
    faults = []
    with closing(StateDirectory(tmp_path)) as state:
        confirmations = Confirmations(new_replica(snapshot.keys, 0, 1), state, faults.append, lambda _: None)
        renewal = confirmations.next_renewal()
        assert not faults
        renewal.idle = not renewal.idle
        monkeypatch.setattr(Renewals, "build", lambda *_: renewal)
        assert confirmations.next_renewal() is None
    assert len(faults) == 1


@pytest.mark.parametrize("source", ["load", "watch"])
def test_an_update_does_not_store_what_a_faulty_decoder_returned(snapshot, monkeypatch, source):
    history = StoreHistory(snapshot.keys, snapshot.keys)
    name = name_of(version(0))
    history.commit({POOL: pool_of(1), name: version(0)}, header_of(1))

    def update():
        replica = loaded(history, retains_sealed=True)
        if source == "watch":
            replica = new_replica(history.new, 0, 1, retains_sealed=True)
            replica.apply(revision_of(history.transactions[0].puts))
        changed = replace(replica.snapshot.state.get(name), tags={"a": "b"})
        return read_back.build_verified(replica.snapshot, 0, {name: changed}, [b"audit"])

    assert update()
    real = codec._decode_sealed
    monkeypatch.setattr(
        codec, "_decode_sealed", lambda stored: replace(real(stored), ciphertext=stored.ciphertext[:9])
    )
    with pytest.raises(WriteNotVerified, match="previous value"):
        update()


def test_a_misread_version_does_not_reach_the_other_region(snapshot, monkeypatch):
    stored = version(0, {"a": "b"})
    material = sealing.seal_material(
        snapshot.keys, stored.object_id, stored.version_id, stored.payload, SecretBytes(b"key")
    )
    name = name_of(stored)
    history = StoreHistory(snapshot.keys, snapshot.keys)
    history.commit({POOL: pool_of(1), name: replace(stored, sealed_material=material)}, header_of(1))
    journal = JournalRecord("key/key-0", 1, (Write(f"enabled/{stored.version_id}", value=True, restates=0),))
    recovery = {name_of(journal): journal}
    sound = loaded(history, retains_sealed=True).snapshot
    assert peer_reads.failed_reads(sound, [name]) == []
    assert read_back.build_verified(sound, 0, recovery, [b"audit"])

    real = codec.decode
    monkeypatch.setattr(
        codec,
        "decode",
        lambda kind, body: (
            replace(real(kind, body), tags={}) if kind == codec.KEY_VERSION else real(kind, body)
        ),
    )
    faulty = loaded(history, retains_sealed=True).snapshot
    assert peer_reads.failed_reads(faulty, [name]) == [name]
    with pytest.raises(WriteNotVerified, match="previous value of a record of type version"):
        read_back.build_verified(faulty, 0, recovery, [b"audit"])
