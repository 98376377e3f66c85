"""mhsm status tells an outage from a pool that waits for its officers, and suggests only what can work."""

from __future__ import annotations

import json
import re
from dataclasses import replace

import pytest
from click.testing import CliRunner

from hsm_pool import __version__
from hsm_pool.cli.common.suggestions import COMMAND
from hsm_pool.cli.pool import status_command
from hsm_pool.cli.pool.up.up_report import unlock_steps
from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.partition.runtime.health_checks import HealthChecks
from hsm_pool.status import firmware, inspection
from hsm_pool.status.causes import cause_of
from hsm_pool.status.diagnosis import diagnose
from hsm_pool.status.rows import PartitionStatus
from mhsm.pool.v1 import pool_pb2

pytestmark = pytest.mark.exhaustive


def reporting(state: str, **fields) -> pool_pb2.GetPartitionStatusResponse:
    return pool_pb2.GetPartitionStatusResponse(
        state=f"PARTITION_STATE_{state}", release=__version__, **fields
    )


SERVING = reporting("SERVING", fresh=True)
UNREADABLE = reporting("SERVING", fresh=True, unreadable_versions=2)
LOADING = reporting("SERVING")
LOCKED = reporting("LOCKED")
QUARANTINED = reporting(
    "QUARANTINED", state_reason="a record does not decrypt", fault_cause="FAULT_CAUSE_TAMPERED"
)
FAULTY = reporting(
    "QUARANTINED",
    state_reason="firmware: a write failed; run the remedy",
    fault_cause="FAULT_CAUSE_FAULTY_FIRMWARE",
)
STOPPED = reporting("QUARANTINED", fault_cause="FAULT_CAUSE_UNREADABLE_RECORD")


@pytest.fixture
def status(api_pool, monkeypatch):
    def run(responses, *options):
        monkeypatch.setattr(Pool, "partition_status", lambda _, index: responses[index])
        return CliRunner().invoke(status_command.status, ["--data-dir", str(api_pool.directory), *options])

    return run


@pytest.mark.parametrize(
    ("responses", "exit_code", "permanent", "shown", "hidden"),
    [
        ([QUARANTINED] * 3, 5, True, ["mhsm help recovery"], ["--watch", "fabric replace"]),
        ([LOADING] * 3, 5, False, ["--watch"], ["mhsm help recovery"]),
        ([FAULTY] * 3, 5, False, ["run the remedy"], ["--watch", "mhsm help recovery"]),
        ([QUARANTINED, QUARANTINED, reporting("DRAINED")], 5, False, ["resume 2"], ["--watch"]),
        (
            [QUARANTINED, QUARANTINED, SERVING],
            5,
            None,
            ["backup create", "keep all data"],
            ["--watch", "fabric replace"],
        ),
        ([SERVING, SERVING, FAULTY], 0, None, ["run the remedy", "fabric status"], ["replace", "tamper"]),
        ([QUARANTINED, LOCKED, LOCKED], 3, None, ["init-recovery --partition 1"], ["help recovery"]),
        (
            [SERVING, SERVING, UNREADABLE],
            0,
            None,
            ["partition 2: at least 2 unreadable versions", "backup create"],
            [],
        ),
        ([reporting("PROVISIONED")] * 3, 3, None, [], ["no partition can serve"]),
    ],
)
def test_the_status_names_the_way_back(status, responses, exit_code, permanent, shown, hidden):
    result = status(responses)
    assert result.exit_code == exit_code
    assert [text for text in shown + hidden if text in result.output] == shown
    commands = re.findall(r"(?m)^next: (.*)", result.output)
    result = status(responses, "--json")
    assert result.exit_code == exit_code
    outage = json.loads(result.stdout).get("outage", {})
    assert outage.get("permanent") is permanent
    assert outage.get("next", commands) == commands


@pytest.mark.parametrize(
    ("responses", "versions", "advice"),
    [
        ([SERVING, SERVING, STOPPED], [0, 0, 1], ["fabric rollback"]),
        ([SERVING, SERVING, STOPPED], [2, 2, 1], ["fabric patch"]),
        ([SERVING, STOPPED, STOPPED], [0, 1, 1], ["fabric patch", "backup create", "help recovery"]),
        ([STOPPED] * 3, [1, 1, 1], ["fabric patch", "help recovery"]),
        ([SERVING, SERVING, UNREADABLE], [0, 0, 1], ["fabric rollback", "backup create"]),
        ([SERVING, UNREADABLE, UNREADABLE], [0, 1, 1], ["fabric patch", "backup create"]),
        ([SERVING, UNREADABLE, reporting("DRAINED")], [0, 0, 1], ["fabric resume", "backup create"]),
        ([UNREADABLE] * 3, [0, 0, 1], ["backup create"]),
    ],
)
def test_other_firmware_is_the_first_remedy_for_a_decoder_bug(
    status, monkeypatch, responses, versions, advice
):
    monkeypatch.setattr(firmware, "read", lambda _: firmware.Firmware(dict(enumerate(versions))))
    assert re.findall(r"mhsm[ -](fabric \w+|backup create|help recovery)", status(responses).output) == advice


def test_a_dead_etcd_member_lowers_the_tolerance_but_not_the_exit_code(status, monkeypatch):
    health = (MemberHealth.HEALTHY, MemberHealth.UNREACHABLE, MemberHealth.HEALTHY)
    monkeypatch.setattr(HealthChecks, "store_members", lambda _: health)
    monkeypatch.setitem(calls.ATTEMPT_SECONDS, "read", 60)
    result = status([SERVING] * 3)
    assert result.exit_code == 0
    assert "failure tolerance: 0 (the pool can stop if node 0 or 2 fails)" in result.output
    assert "etcd members: 0 healthy, 1 unreachable, 2 healthy" in result.output


@pytest.mark.parametrize(("cause", "verdict"), [("WRONG_NAME", "be reached from here"), ("REFUSED", "serve")])
def test_silent_partitions_are_no_reason_for_a_recovery(status, monkeypatch, cause, verdict):
    rows = [PartitionStatus(index, cause=cause) for index in range(3)]
    monkeypatch.setattr(inspection, "read_status_rows", lambda *_: rows)
    result = status([])
    assert result.exit_code == 5
    assert f"no partition can {verdict}" in result.output
    assert "mhsm help recovery" not in result.output


def test_a_remedy_for_two_problems_is_printed_once(status):
    assert status([UNREADABLE, STOPPED, STOPPED]).output.count("mhsm help recovery") == 1


def test_an_unreadable_data_directory_names_its_owner(tmp_path, monkeypatch):
    monkeypatch.setattr("os.access", lambda *_: False)  # root can read everything
    result = CliRunner().invoke(status_command.status, ["--data-dir", str(tmp_path)])
    assert result.exit_code == 2
    assert f"belongs to user {tmp_path.stat().st_uid}" in result.output


@pytest.mark.parametrize("cause", FaultCause)
def test_a_typed_cause_overrides_the_text(cause):
    response = reporting("QUARANTINED", fault_cause=f"FAULT_CAUSE_{cause}", state_reason=FAULTY.state_reason)
    assert cause_of(response) == cause


@pytest.mark.parametrize("field", ["fault_cause", "state_cause"])
def test_a_cause_of_newer_firmware_is_ignored(field):
    assert cause_of(reporting("QUARANTINED", **{field: 99})) == ""


@pytest.mark.parametrize("is_machine", [False, True])
def test_mhsm_up_suggests_an_unlock_only_if_none_is_in_progress(api_pool, monkeypatch, is_machine):
    monkeypatch.setattr(Pool, "partition_status", lambda *_: LOCKED)
    inspect = inspection.inspect

    def inspected(pool, connection):
        observed = replace(inspect(pool, connection).observed, sees_ceremonies=not is_machine)
        return inspection.Report(observed, diagnose(observed), None)

    monkeypatch.setattr(inspection, "inspect", inspected)
    steps = [line.split()[2] for line in unlock_steps(api_pool.directory).splitlines() if COMMAND.match(line)]
    assert steps == (["status", "init-recovery"] if is_machine else ["init-recovery"])
