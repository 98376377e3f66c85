"""Reads what released versions wrote, to detect a bug that the writer and the reader share."""

from __future__ import annotations

import base64
import json
import zlib
from dataclasses import MISSING, fields, is_dataclass
from enum import Enum
from pathlib import Path

from hsm_pool.partition.backup import bundle, contents
from hsm_pool.partition.core import model
from hsm_pool.partition.self_test.checks import require
from hsm_pool.partition.self_test.memory_pool import (
    POOL_ID,
    MemoryPool,
    decrypted,
    scratch_state,
    throwaway_key,
)
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1 import record_pb2

Sample = dict[str, dict[str, bytes]]
"""The sections "records", "store", "files" and "backup". tests/upgrade/write_sample.py writes them."""


def unpack(packed: str) -> Sample:
    sections = json.loads(zlib.decompress(base64.b64decode(packed)))
    return {
        section: {name: bytes.fromhex(value) for name, value in values.items()}
        for section, values in sections.items()
    }


def read(keys: PoolKeys, directory: Path, packed: str) -> bytes:
    """Return a description of everything in a sample, for comparison with the known answer."""
    sample = unpack(packed)
    records = [_decode(value[0], value[1:]) for value in sample["records"].values()]

    pool = MemoryPool(keys, 2, sample["store"])
    snapshot = pool.replica.snapshot
    with scratch_state(directory, sample["files"]) as state:
        head = state.read_head(keys)
        unsealed = state.read_seal(throwaway_key("platform"), POOL_ID)
    require(head == (snapshot.head.sequence, snapshot.head.digest), "the state file is misread")
    require(unsealed is not None and unsealed.export().equals(keys.export()), "the platform seal is misread")

    backup = sample["backup"]
    manifest = bundle.open_manifest(backup["manifest"], POOL_ID, keys.backup_private_key)
    parts = (
        bundle.open_part(manifest, 0, backup["part"]),
        bundle.open_object_backup(backup["object"], POOL_ID, keys.backup_private_key),
    )
    restored = [
        record for part in parts for entry in contents.parse_part(keys, part) for record in entry.records
    ]
    opened = [decrypted(keys, record) for record in restored]
    stored = [decrypted(keys, snapshot.state.get(model.name_of(record))) for record in restored]
    require(opened == stored, "the backup differs from the store")

    names = [model.name_of(record) for record in records]
    renewed = pool.replica.peers.newest_sequence()
    return json.dumps(_describe([records, names, opened, pool.audit, renewed]), sort_keys=True).encode()


def _decode(record_type: int, body: bytes) -> model.Record:
    """Decode a record, and check that it is written back as the release expects it."""
    record = codec.decode(record_type, body)
    # Messages are compared, because the order of a map's bytes can change with the protobuf library.
    rewritten = record_pb2.Record.FromString(codec.encode(record)[1])
    require(
        rewritten == record_pb2.Record.FromString(body), f"the format of {type(record).__name__} has changed"
    )
    return record


def _describe(value: object) -> object:
    """Convert a value to JSON types. Defaults are omitted, so that a new field changes no known answer."""
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, str | int | float | None):
        return value
    if isinstance(value, model.Event):
        return _describe({name: item for name, item in value._asdict().items() if item})
    if is_dataclass(value):
        return {
            field.name: _describe(getattr(value, field.name))
            for field in fields(value)
            if getattr(value, field.name)
            != (field.default if field.default_factory is MISSING else field.default_factory())
        }
    if isinstance(value, dict):
        return {name: _describe(item) for name, item in value.items()}
    if isinstance(value, tuple | list):
        return [_describe(item) for item in value]
    return sorted(value) if isinstance(value, frozenset) else repr(value)
