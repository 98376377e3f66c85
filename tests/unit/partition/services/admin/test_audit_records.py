"""Requests for audit records and proofs that the log cannot satisfy."""

from __future__ import annotations

from contextlib import closing
from types import SimpleNamespace

import pytest

from hsm_pool.errors import AuditRecordNotFound, InvalidField
from hsm_pool.partition.audit import query
from hsm_pool.partition.audit.reader import LogReader
from hsm_pool.partition.services.admin.audit_log import AuditRecords
from tests.unit.partition.audit.logs import ThreeLogs

SIZE = 4


@pytest.fixture(scope="module")
def records(tmp_path_factory, provisioned):
    with closing(ThreeLogs(tmp_path_factory.mktemp("logs"), provisioned)) as logs:
        logs.read(0, SIZE)
        logs.checkpoint()
        yield AuditRecords(SimpleNamespace(audit=logs.trails[0]))


@pytest.mark.parametrize("field", ["operation_name", "identity", "result_type", "key_name"])
@pytest.mark.parametrize("value", ["a" * 201, "a\n"], ids=["long", "unprintable"])
def test_a_filter_must_be_short_and_printable(records, field, value):
    records.query(query.Filter(**{field: value[:-1]}), 0, 0)
    with pytest.raises(InvalidField, match=field):
        records.query(query.Filter(**{field: value}), 0, 0)


def test_a_proof_must_be_within_the_tree(records):
    assert records.inclusion_proof(SIZE - 1, SIZE).root == records.consistency_proof(SIZE, SIZE).root
    with pytest.raises(AuditRecordNotFound):
        records.inclusion_proof(SIZE, SIZE)
    with pytest.raises(InvalidField):
        records.consistency_proof(SIZE + 1, SIZE)
    with pytest.raises(InvalidField):
        records.inclusion_proof(0, SIZE + 100)


@pytest.mark.parametrize("first_retained", [1, SIZE + 100], ids=["oldest", "all"])
def test_a_record_that_is_removed_during_its_proof_is_not_found(records, monkeypatch, first_retained):
    assert records.inclusion_proof(0, SIZE).proof
    read = LogReader.records
    monkeypatch.setattr(LogReader, "records", lambda reader, _, end: read(reader, first_retained, end))
    with pytest.raises(AuditRecordNotFound):
        records.inclusion_proof(0, SIZE)
