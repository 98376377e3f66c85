"""Runs with a release's code, and prints a sample of everything that it stores. See ``samples.py``.

Input and output are JSON, with bytes as hex. Records arrive as protobuf, which every release can parse.
"""

import importlib
import inspect
import json
import os
import random
import sys
import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import hsm_pool
from mhsm.record.v1 import record_pb2
from security_domain.encoding import canonical

PACKAGE = "hsm_pool" if Path(hsm_pool.__file__).with_name("store").exists() else "hsm_pool.partition"


def module(name):
    return importlib.import_module(f"{PACKAGE}.{name}")


def renamed(owner, *names):
    """Return an attribute whose name differs between releases."""
    return next(getattr(owner, name) for name in names if hasattr(owner, name))


model = module("core.model")
chain = module("store.chain")
codec = module("store.codec")
sealing = module("store.sealing")
bundle = module("backup.bundle")
contents = module("backup.contents")
SecretBytes = sealing.SecretBytes


def rewrite(values):
    """Encode records again, without the types, fields and enum values that the release lacks."""
    written = []
    for value in map(bytes.fromhex, values):
        with suppress(ValueError):
            kind, body = codec.encode(codec.decode(value[0], value[1:]))
            written.append(bytes([kind]) + body)
    return dict(enumerate(dict.fromkeys(written)))


def decode(kind, **fields):
    return codec.decode(kind, record_pb2.Record(**fields).SerializeToString())


def stored_object(keys, key_id, **fields):
    record = decode(codec.KEY, key={"key_id": key_id, "version_ids": ["v1"]})
    version = decode(codec.KEY_VERSION, key_version={"key_id": key_id, "version_id": "v1", **fields})
    binding = list(inspect.signature(sealing.seal_material).parameters)[1:-1]
    sealed = sealing.seal_material(
        keys, *(getattr(version, name) for name in binding), SecretBytes(b"material")
    )
    return renamed(contents, "StoredObject", "StoredKey")(record, (replace(version, sealed_material=sealed),))


def entries_of(keys):
    entries = [stored_object(keys, "Key", key_type=2, curve=1, size_bits=256)]
    if hasattr(model, "VaultRecord"):
        entries.append(stored_object(keys, "vault/secrets/Secret", key_type=3))
        vault = module("store.vault_authority").with_secret(
            keys, model.VaultRecord("vault", 5), SecretBytes(bytes(32))
        )
        entries += map(contents.StoredAccess, (vault, model.VaultRecord("derived-ca", 6)))
    if hasattr(model, "PaymentRecord"):
        entries.append(contents.StoredAccess(module("store.lmk_record").seal(keys, SecretBytes(b"LMKs"))))
    return entries


def write_store(keys, entries):
    """Return etcd's values after two transactions, of which the second activates epoch 2."""
    values = {}
    head = chain.Head(0, chain.genesis_digest(keys.pool_id), b"")
    table = chain.TableDigest()
    records = {model.name_of(record): record for entry in entries for record in entry.records}
    for epoch, changes in ((1, records), (2, {})):
        header = b"header %d" % epoch
        changes[model.POOL] = model.PoolRecord(header_digest=chain.value_digest(header), epoch=epoch)
        values |= chain.build_transaction(keys, 1, head, table, changes, [b"first", b"second"], header).puts
        head = chain.read_head(keys, values[chain.HEAD_KEY])
        entry = chain.read_log_entry(keys, values[chain.log_key(head.sequence)])
        table.update([(change.opaque_id, change.new_digest) for change in entry.changes])
    return values, head


def write_renewal(keys, values):
    def ignore(*_):
        pass

    replica = module("store.replica").Replica(
        keys,
        1,
        3,
        mutation_log=SimpleNamespace(sequence=0, refuses=False, append_mutations=ignore),
        wall_time_ms=lambda: 1_700_000_000_000,
        on_removed=ignore,
        on_header=ignore,
        on_loaded=ignore,
    )
    replica.load(1, values, None)
    return module("store.confirmations").as_puts(replica.renewals.build(4))


def write_files(keys, head, platform_key):
    with tempfile.TemporaryDirectory() as directory:
        state = module("store.state_file").StateDirectory(Path(directory))
        state.write_head(keys, head.sequence - 1, bytes(32))
        state.write_head(keys, head.sequence, head.digest)
        state.write_seal(platform_key, keys)
        return {name: Path(directory, name).read_bytes() for name in ("head", "platform-seal")}


def write_backup(keys, head, entries):
    serialize = renamed(contents, "serialize_part", "take")
    domain = bundle.Domain(keys.pool_id, 1)
    snapshot = bundle.Snapshot(keys.pool_id, head.sequence, head.digest, 1)
    sealer = bundle.Sealer("ab" * 16, domain, keys.backup_private_key(1))
    part = sealer.content_key.seal(0, serialize(keys, entries).reveal())
    seal_object = renamed(bundle, "seal_object_backup", "seal_key_backup")
    return {
        "part": part,
        "manifest": canonical(sealer.manifest(snapshot, [bundle.part_digest(part)])),
        "object": seal_object(
            domain, keys.backup_private_key(1), snapshot, serialize(keys, entries[:1]).reveal()
        ),
    }


def main():
    given = json.load(sys.stdin)
    assert Path(hsm_pool.__file__).is_relative_to(given["tree"])
    os.urandom = random.Random(0).randbytes  # the same nonces in every run, so that a sample can be verified
    keys = sealing.PoolKeys(given["pool_id"], SecretBytes(bytes.fromhex(given["keyring"])))
    entries = entries_of(keys)
    values, head = write_store(keys, entries)
    if Path(chain.__file__).with_name("confirmations.py").exists():  # earlier replicas have another interface
        values |= write_renewal(keys, values)
    sample = {
        "records": rewrite(given["records"]),
        "store": values,
        "files": write_files(keys, head, SecretBytes(bytes.fromhex(given["platform_key"]))),
        "backup": write_backup(keys, head, entries),
    }
    json.dump(sample, sys.stdout, default=bytes.hex)


if __name__ == "__main__":
    main()
