"""G7: damage to one record affects no other record, in a query or after a restart."""

from __future__ import annotations

from contextlib import closing

import pytest

from hsm_pool.cloud.diagnostics.records import Resource, to_lines
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.console import permissions
from hsm_pool.partition.audit import files, query, reopening
from hsm_pool.partition.audit.history import CheckpointHistory
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.audit.record import CheckedAccess, Operation, own_record
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.tools.access_report.usage import Usage
from tests.support.audit_damage import DAMAGE


def record(sequence=0, count=0):
    return Operation("KeyGet", "spiffe://pool/client/one").record(sequence, count)


def opened(directory, **options):
    return closing(AuditLog(directory, "spiffe://pool/partition/0", 0, **options))


def write_log(directory, *records):
    with opened(directory) as log:
        log.append(*records)
    return log.file


def stored(directory):
    return dict(query.records_from(directory, 0))


@pytest.mark.parametrize("replaced_bytes", [0, 1])
@pytest.mark.parametrize("byte", [b"\n", b"\0", b""])
def test_no_byte_of_a_record_affects_the_other_records_or_their_indexes(tmp_path, byte, replaced_bytes):
    victim = record()
    path = write_log(tmp_path, victim, record(), record())
    original = path.read_bytes()
    expected = stored(tmp_path)
    del expected[1]
    start = original.index(victim)
    for position in range(start, start + len(victim) + 1):
        path.write_bytes(original[:position] + byte + original[position + replaced_bytes :])
        found = stored(tmp_path)
        del found[1]
        assert found == expected, position


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("reads", [0, 3])
def test_a_restart_removes_no_record_after_a_damaged_transaction(tmp_path, damage, reads):
    victim = record(1, 3)
    path = write_log(tmp_path, record(1, 3), victim, record(1, 3), *(record() for _ in range(reads)))
    content = path.read_bytes().replace(victim + b"\n", DAMAGE[damage](victim + b"\n"))
    path.write_bytes(content)
    with opened(tmp_path) as log:
        assert (log.size, log.sequence) == (4 + reads, 1)
    assert path.read_bytes() == content


def test_a_restart_restores_the_last_newline(tmp_path):
    path = write_log(tmp_path, record())
    original = path.read_bytes()
    path.write_bytes(original[:-1] + b"x")
    with opened(tmp_path):
        assert path.read_bytes() == original


@pytest.mark.parametrize(
    ("sequences", "last"), [((11, 92), 11), ((91, 12, 13), 13), ((11, 12, 3), 12), ((11, None, 92), 92)]
)
def test_a_damaged_sequence_number_does_not_suppress_later_transactions(sequences, last):
    records = [record(each, 1) if each else own_record("AuditChainGap", "", 0) for each in sequences]
    assert reopening.last_sequence(10, records) == last


def test_a_damaged_checkpoint_does_not_prevent_a_start(tmp_path):
    (tmp_path / files.checkpoints_name(1)).write_bytes(b'{"che\0\n{"checkpoint":"x"}\n{"signer":{}}\n')
    with closing(CheckpointHistory(tmp_path)) as history:
        assert history.newest is None


def test_a_damaged_header_hides_no_record(tmp_path):
    with opened(tmp_path, file_bytes=1_000) as log:
        for _ in range(10):
            log.append(record())
    expected = stored(tmp_path)
    path = tmp_path / files.records_name(0)
    path.write_bytes(path.read_bytes().replace(b"\n", b"x", 1))
    assert stored(tmp_path) == expected


def test_paging_ends_and_drops_its_cached_positions_when_a_file_changes(tmp_path):
    records = [record() for _ in range(300)]
    path = write_log(tmp_path, *records)
    reader = LogReader(tmp_path)
    expected = query.page(reader, 290, 301, 99, query.Filter())
    path.write_bytes(path.read_bytes().replace(b"KeyGet", b"KeyGet" * 9, 1))
    assert query.page(reader, 290, 301, 99, query.Filter()) == expected
    path.write_bytes(path.read_bytes().replace(records[295] + b"\n", b""))
    assert not query.page(reader, 290, 301, 99, query.Filter()).more


@pytest.mark.parametrize("is_denied", [False, True])
def test_readers_accept_every_altered_record_that_parses(is_denied):
    operation = Operation("SecretGet", "token/a", "127.0.0.1", object_id=ObjectId.parse("kv1/secrets/a"))
    action = "Microsoft.KeyVault/vaults/secrets/getSecret/action"
    operation.checked = CheckedAccess((action,), ("/vaults/kv1/secrets/a",))
    if is_denied:
        operation.refused("PERMISSION_DENIED", "PERMISSION_DENIED")
    line = operation.record()
    vault = Resource("/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/vaults/kv1", "tenant")
    for position in range(len(line)):
        for byte in (b"x", b"9", b"/"):
            if parsed := AuditRecord.parse_or_none(line[:position] + byte + line[position + 1 :]):
                assert to_lines(parsed, vault)
                permissions.for_record(parsed, "a")
                Usage().add("hsm", parsed)
