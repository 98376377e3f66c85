"""mhsm audit query prints records in time order, although no log is sorted by time."""

from __future__ import annotations

import json
import random

import pytest
from click.testing import CliRunner

from hsm_pool.cli.audit import query_commands
from hsm_pool.client.audit_records import Entry
from hsm_pool.common.audit.audit_record import AuditRecord

RECORDS = 200


@pytest.mark.parametrize("limit", [None, 1, 7, 3 * RECORDS])
def test_the_earliest_records_come_first(api_pool, monkeypatch, seed, limit):
    chance, served = random.Random(seed), []
    logs = [
        [f"2030-01-01T00:00:00.{index + chance.randrange(50):03}Z" for index in range(RECORDS)]
        for _ in range(3)
    ]
    logs[1][-1] = "2029-12-31T23:59:59.000Z"  # the clock has stepped back

    def read_entries(_pool, partition, request, _report_damage):
        for index, time in enumerate(logs[partition]):
            if not request.until_time or time < request.until_time:
                served.append(time)
                yield Entry(partition, index, AuditRecord({"time": time, "operationName": "KeyGet"}))

    monkeypatch.setattr(query_commands, "read_entries", read_entries)
    options = ["--data-dir", str(api_pool.directory), "--json", *([f"--limit={limit}"] if limit else [])]
    result = CliRunner().invoke(query_commands.query, options, catch_exceptions=False)
    shown = [json.loads(line) for line in result.stdout.splitlines()]
    expected = sorted(
        (time, partition, index) for partition in range(3) for index, time in enumerate(logs[partition])
    )
    assert [(each["time"], each["partition"], each["index"]) for each in shown] == expected[:limit]
    is_cut = limit is not None and limit < len(expected)
    assert ("more records match" in result.stderr, len(served) < RECORDS) == (is_cut, is_cut)
