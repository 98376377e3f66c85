"""What a mutant writes and unchanged code reads. Its keys, values and sizes are not the self-test's."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.backup import contents
from hsm_pool.partition.core import model
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.self_test import record_cases
from hsm_pool.partition.store import chain, read_back, sealing
from hsm_pool.partition.store.etcd_client import KeyValue, Revision
from tests.support.states import NoLog, new_replica

POOL_ID = "c0ffee00" * 4
TRANSACTIONS = 6
WRITER = 2


def plan(seed: int) -> list[SimpleNamespace]:
    """Return transactions that create, overwrite and delete records. Every second one starts an epoch."""
    generator = random.Random(seed)
    records = record_cases.records(f"workload {seed}")
    pools = [record for record in records if isinstance(record, model.PoolRecord)]
    steps = []
    for number in range(TRANSACTIONS):
        step = SimpleNamespace(epoch=1 + number // 2, header=b"", materials={}, changes={})
        step.audit = [generator.randbytes(200).hex().encode() for _ in range(1 + number)]
        if steps:
            step.changes = dict.fromkeys([("missing",), *generator.sample(list(steps[-1].changes), 5)])
        for record in records[number::TRANSACTIONS]:
            if isinstance(record, model.ObjectVersion):
                version = replace(record, version_id=generator.randbytes(16).hex())
                step.changes[model.name_of(version)] = version
                step.materials[model.name_of(version)] = generator.randbytes(
                    int(2 ** generator.uniform(0, 15))
                )
            else:
                step.changes[model.name_of(record)] = record
        key = model.ObjectRecord(ObjectId("", ObjectKind.KEY, f"orders-{number}"), ("b", "c", "a"))
        step.changes[model.name_of(key)] = key
        step.changes.pop(model.POOL, None)
        if number % 2 == 0:
            step.header = generator.randbytes(500)
            digest = chain.value_digest(step.header)
            step.changes[model.POOL] = replace(
                generator.choice(pools), epoch=step.epoch, header_digest=digest
            )
        steps.append(step)
    return steps


def _backup_key(generation: int) -> SecretBytes:
    return SecretBytes(bytes([generation]) * 32)


def _revision(number: int, values: dict[str, bytes | None]) -> Revision:
    return Revision(number, tuple(KeyValue(*item) for item in values.items()))


def write(steps: list[SimpleNamespace]) -> Iterator[SimpleNamespace]:
    """Yield what leaves the writer in each step: the keyring, the etcd values and a part of a backup."""
    replica = new_replica(sealing.PoolKeys.generate(POOL_ID, 1, _backup_key(1)), WRITER, 1)
    for number, step in enumerate(steps, start=1):
        if step.epoch != replica.snapshot.keys.epoch:
            replica.add_keys(
                replica.snapshot.keys.with_epoch(step.epoch, step.epoch, _backup_key(step.epoch))
            )
        keys = replica.snapshot.keys
        changes = dict(step.changes)
        objects = []
        for name, material in step.materials.items():
            version = changes[name]
            sealed = sealing.seal_material(
                keys, version.object_id, version.version_id, version.payload, SecretBytes(material)
            )
            changes[name] = replace(version, sealed_material=sealed)
            owner = model.ObjectRecord(version.object_id, (version.version_id,))
            objects.append(contents.StoredObject(owner, (changes[name],)))
        transaction = read_back.build_verified(replica.snapshot, WRITER, changes, step.audit, step.header)
        values = {**transaction.puts, **dict.fromkeys(transaction.deletes)}
        backup = contents.serialize_part(keys, objects).reveal()
        yield SimpleNamespace(keyring=keys.export().reveal(), values=values, backup=backup)
        replica.apply(_revision(number, values))


def verify(steps: list[SimpleNamespace], outputs: list[SimpleNamespace]) -> None:
    """Check the steps that have an output, as a follower, a restore and a starting partition read them."""
    if not outputs:
        return
    keyrings = [sealing.PoolKeys(POOL_ID, SecretBytes(output.keyring)) for output in outputs]
    audit = {}
    log = NoLog()
    log.append_mutations = audit.__setitem__
    follower = new_replica(keyrings[0], 0, 1, mutation_log=log)
    total = SimpleNamespace(values={}, changes={}, materials={})
    for number, (step, output, keys) in enumerate(zip(steps, outputs, keyrings, strict=False), start=1):
        follower.add_keys(keys)
        follower.apply(_revision(number, output.values))
        assert audit[number] == step.audit
        assert keys.backup_private_key(step.epoch).equals(_backup_key(step.epoch))
        assert chain.read_log_entry(keys, output.values[chain.log_key(number)]).partition_index == WRITER
        _compare(keys, follower.snapshot.state, step, step.changes)
        versions = [entry.versions[0] for entry in contents.parse_part(keys, SecretBytes(output.backup))]
        _compare(keys, {model.name_of(version): version for version in versions}, step, step.materials)
        total.values |= output.values
        total.changes |= step.changes
        total.materials |= step.materials
    started = new_replica(keyrings[-1], 1, 1)
    started.load(1, {key: value for key, value in total.values.items() if value is not None}, None)
    _compare(keyrings[-1], started.snapshot.state, total, total.changes)


def _compare(keys, state, expected, names) -> None:
    for name in names:
        record = state.get(name)
        if isinstance(record, model.ObjectVersion):
            assert sealing.open_version(keys, record).reveal() == expected.materials[name], name
            record = replace(record, sealed_material=expected.changes[name].sealed_material)
        assert record == expected.changes[name], name
