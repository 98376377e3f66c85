"""G6: damage to a real member's files gives the same state, an error that names the file, or a warning."""

from __future__ import annotations

import os
import random
import shutil
from collections import Counter
from contextlib import suppress
from types import SimpleNamespace

import pytest

from hsm_pool.client import calls
from hsm_pool.node.disk_recovery import keyspace
from hsm_pool.node.disk_recovery.keyspace import DATABASE, Unusable
from hsm_pool.node.disk_recovery.survey import read_newest
from hsm_pool.partition.backup.disk_copy import HEAD_KEY, HEADER_KEY
from tests.support import member_logs
from tests.support.running_pool import RunningPool, until

pytestmark = [pytest.mark.pool(own=True), pytest.mark.slow, pytest.mark.full]
SECTOR_BYTES = 512
CASES = 1000
"""For each state of the files."""


@pytest.fixture(scope="module")
def member(tmp_path_factory, officers):
    """The files of a member whose last transaction is a revocation, and its database from before that."""
    directory = tmp_path_factory.mktemp("member")
    pool = RunningPool(directory / "pool", attended=False, options=("--testing",))
    node = pool.directory / "nodes/0"
    earlier = directory / "earlier.db"

    def has_saved_records():
        shutil.copy(node / "store" / DATABASE, earlier)
        with suppress(Unusable):
            return read_newest([earlier])[0].sequence > 1

    try:
        pool.activate(officers, 2)
        with pool.client() as client:
            for name in "abc":
                client.create_key(name, key_type="EC", curve="P-256")
            until(has_saved_records, 60, "etcd updates its database")
            client.create_key("d", key_type="EC", curve="P-256")
            client.update_key("a", key_attributes=calls.attributes(enabled=False))
    finally:
        pool.down()
    log = member_logs.segment_of(node / "store").read_bytes()
    return SimpleNamespace(
        node=node,
        expected=read_newest([node])[1],
        log=log[: member_logs.record_offsets(log)[-1] + 4096],
        current=(node / "store" / DATABASE).read_bytes(),
        earlier=earlier.read_bytes(),
    )


def write_files(store, database, log):
    files = {store / DATABASE: database, member_logs.segment_of(store): log}
    for file, content in files.items():
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)
    return files


def without_sector(content, position):
    start = position - position % SECTOR_BYTES
    return content[:start] + bytes(SECTOR_BYTES) + content[start + SECTOR_BYTES :]


def structure_of(content, is_log):
    """Return the positions of lengths, types and indexes, which a random position would rarely hit."""
    if is_log:
        offsets = member_logs.record_offsets(content)[:-1]
        return [offset + byte for offset in offsets for byte in range(28)]
    positions = [page + byte for page in range(0, len(content), 4096) for byte in range(80)]
    for name in (b"consistent_index", b"alarm", b"/head\x10", b"/header\x10"):
        start = -1
        while (start := content.find(name, start + 1)) >= 0:
            positions += range(start, start + len(name) + 40)
    return [position for position in positions if position < len(content)]


def damage(content, structure, draw):
    kind = draw.choice(["bit", "bit of the structure", "sector", "length of the file"])
    position = draw.randrange(len(content.rstrip(b"\0")))
    if kind == "sector":
        return f"{kind} at {position}", without_sector(content, position)
    if kind == "length of the file":
        position -= draw.choice([0, position % 8, position % SECTOR_BYTES])
        return f"{kind} {position}", content[:position]
    if kind == "bit of the structure":
        position = draw.choice(structure)
    changed = bytearray(content)
    changed[position] ^= 1 << draw.randrange(8)
    return f"{kind} at {position}", bytes(changed)


@pytest.mark.sampled("database", "is_log_complete")
@pytest.mark.parametrize("database", ["current", "earlier"])
@pytest.mark.parametrize("is_log_complete", [True, False], ids=["complete log", "partial log"])
def test_no_damage_is_a_silent_rollback(member, tmp_path, seed, database, is_log_complete):
    draw = random.Random(seed)
    store = tmp_path / "store"
    log = member.log if is_log_complete else without_sector(member.log, SECTOR_BYTES)
    files = write_files(store, getattr(member, database), log)
    structures = {
        file: structure_of(member.log if file.suffix else content, bool(file.suffix))
        for file, content in files.items()
    }
    assert read_newest([store])[1] == member.expected
    outcomes = Counter()
    for _ in range(CASES):
        file = draw.choice(list(files))
        what, content = damage(files[file], structures[file], draw)
        file.write_bytes(content)
        outcome = judge(store, file, member.expected, f"{what} of {file.name}")
        if file.suffix == "" and is_log_complete:
            assert outcome == "same state", what
        outcomes[outcome] += 1
        file.write_bytes(files[file])
    print(dict(outcomes))
    assert outcomes["same state"]


def judge(store, file, expected, what):
    try:
        disk, copy = read_newest([store])
    except Unusable as error:
        message = str(error)
    else:
        if copy == expected:
            return "same state"
        changed = {key for key, _ in copy.values.items() ^ expected.values.items()}
        if changed <= {HEAD_KEY, HEADER_KEY}:
            return "head or header that the ceremony rejects"  # see test_disk_ceremony.py
        assert disk.sequence < expected.head.sequence, (what, changed)
        assert any(str(file) in warning for warning in disk.warnings), what
        return "older state with a warning"
    assert str(file.parent if file.suffix else file) in message, what
    return "error"


def test_damage_that_the_database_covers_hides_nothing(member, tmp_path):
    write_files(tmp_path, member.earlier, member.log)
    applied = keyspace.read_member(tmp_path).log.applied[-1].data
    for position in range(0, member.log.index(applied) - SECTOR_BYTES, SECTOR_BYTES):
        write_files(tmp_path, member.earlier, without_sector(member.log, position))
        disk, copy = read_newest([tmp_path])
        assert (copy, disk.warnings) == (member.expected, ()), position


def test_damage_that_hides_a_committed_entry_names_a_remedy_that_works(member, tmp_path):
    write_files(tmp_path, member.earlier, member.log)
    first = keyspace.read_member(tmp_path).log.entries[0].data
    position = member.log.index(first) + len(first) // 2
    write_files(tmp_path, member.earlier, without_sector(member.log, position))
    with pytest.raises(Unusable, match=f"committed entries .* {tmp_path / DATABASE} can be recovered alone"):
        read_newest([tmp_path])
    assert 0 < read_newest([tmp_path / DATABASE])[0].sequence < member.expected.head.sequence


def test_a_segment_that_ends_at_any_record_is_reported(member, tmp_path):
    write_files(tmp_path, member.earlier, member.log)
    segment = member_logs.segment_of(tmp_path)
    for offset in reversed(member_logs.record_offsets(member.log)):
        os.truncate(segment, offset)
        assert "ends early" in read_newest([tmp_path])[0].warnings[0]
