"""G4: announced officers replace the current ones only after seven days, unless one of those objects."""

from __future__ import annotations

import json
import shlex
import urllib.request
from datetime import timedelta
from pathlib import Path

import pytest

from hsm_pool.client import audit_records, backups
from hsm_pool.client.locations import open_location
from hsm_pool.errors import CeremonyState, InvalidField, PermissionDenied
from hsm_pool.partition.ceremony import epochs
from hsm_pool.partition.store.clock import system_time_ms
from mhsm.audit.v1 import audit_pb2
from security_domain import container
from security_domain import officers as officer_files
from security_domain.cancellation import make_cancellation
from security_domain.fingerprints import words
from security_domain.submission import sign
from tests.support.ceremony_scripts import lock
from tests.support.running_pool import mhsm, until

pytestmark = pytest.mark.slow
WEEK = timedelta(days=7)
METRIC = "mhsm_rescue_due_timestamp_seconds"


def certificates(officers):
    return [officer.certificate_der for officer in officers]


def shown(client):
    """Return the rescue, once all partitions report the same."""

    def agreed():
        rescues = [client.partition_status(index).rescue for index in range(3)]
        return rescues if rescues[1:] == rescues[:-1] else None

    return until(agreed, 30, "all partitions to show the same rescue")[0]


def skips_quorum(client, officers, required=2, partition=0):
    begun = client.new_generation(certificates(officers), required, partition)
    client.cancel_ceremony(partition, begun.attempt_id)
    return begun.new_file


def prove(pool, client, begun, officers):
    for officer in officers:
        after = client.submit_share(begun.partition_index, begun.attempt_id, pool.submission(officer, begun))
    return after


def audited(client, name):
    entries = audit_records.read_entries(client, 0, audit_pb2.QueryRecordsRequest(), pytest.fail)
    return [entry.record for entry in entries if entry.record.operation == name]


def new_pool(make_api_pool, officers):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    return pool


@pytest.fixture(scope="module")
def shared(make_api_pool, officers):
    pool = new_pool(make_api_pool, officers)
    mhsm("client", "create", "no-role", "--data-dir", str(pool.directory))
    return pool


@pytest.fixture
def client(shared):
    """The administrator of a pool whose officers no test changes."""
    with shared.client("administrator") as administrator:
        yield administrator
        if ceremony := administrator.get_ceremony():
            administrator.cancel_ceremony(ceremony.partition_index, ceremony.attempt_id)
        if rescue_id := shown(administrator).rescue_id:
            administrator.withdraw_rescue(rescue_id)


def test_only_the_announced_officers_skip_the_quorum_and_only_after_the_wait(
    client, officers, other_officers
):
    assert not skips_quorum(client, other_officers)
    rescue = client.announce_rescue(certificates(other_officers), 2)
    assert shown(client) == rescue
    client.advance_clock(WEEK - timedelta(minutes=10))
    assert not skips_quorum(client, other_officers)
    assert client.announce_rescue(certificates(other_officers[::-1]), 2) == rescue, "the wait continues"
    client.advance_clock(timedelta(minutes=10))
    until(lambda: shown(client).is_due, 30, "the rescue to be due")
    assert all(skips_quorum(client, other_officers[::-1], 2, partition) for partition in range(3))
    assert not skips_quorum(client, other_officers, 3)
    assert not skips_quorum(client, [*other_officers, officers[0]])
    assert not skips_quorum(client, [*other_officers[1:], officers[0]])
    rotation = client.rotate_shares(certificates(other_officers), 2)
    assert not rotation.new_file, "a rotation would give the current secret to the new officers"


def test_other_officers_cannot_take_over_an_announcement(client, officers, other_officers):
    rescue = client.announce_rescue(certificates(officers), 2)
    for change in ((certificates(other_officers), 2), (certificates(officers), 3)):
        with pytest.raises(CeremonyState):
            client.announce_rescue(*change)
    assert shown(client) == rescue
    client.advance_clock(WEEK)
    client.withdraw_rescue(rescue.rescue_id)
    client.announce_rescue(certificates(other_officers), 2)
    assert not skips_quorum(client, other_officers)


@pytest.mark.parametrize("index", range(3))
def test_any_officer_cancels_without_a_role_even_during_the_new_generation(
    shared, client, officers, other_officers, index
):
    rescue = client.announce_rescue(certificates(other_officers), 2)
    client.advance_clock(WEEK + timedelta(minutes=1))
    begun = client.new_generation(certificates(other_officers), 2, 0)
    prove(shared, client, begun, other_officers[:2])
    signed = make_cancellation(rescue.rescue_id, officers[index].key)
    with shared.client("no-role") as anyone:
        with pytest.raises(PermissionDenied):
            anyone.withdraw_rescue(rescue.rescue_id)
        officer = anyone.cancel_rescue(signed, index)
    assert officer == officer_files.thumbprint_of(officers[index].certificate_der)
    with pytest.raises(CeremonyState):
        prove(shared, client, begun, other_officers[2:])
    assert not shown(client).rescue_id
    assert not skips_quorum(client, other_officers)
    assert shared.servers[0].partition.status.header.security_domain_file == shared.file
    record = audited(client, "CancelRescue")[-1]
    assert (record.properties["rescueId"], record.properties["officer"]) == (rescue.rescue_id, officer)


def test_a_cancellation_needs_a_current_officer_and_this_rescue(client, officers, other_officers):
    earlier = client.announce_rescue(certificates(other_officers), 2)
    used = make_cancellation(earlier.rescue_id, officers[0].key)
    client.cancel_rescue(used)
    rescue = client.announce_rescue(certificates(other_officers), 2)
    with pytest.raises(CeremonyState):
        client.cancel_rescue(used)
    with pytest.raises(CeremonyState):
        client.withdraw_rescue(earlier.rescue_id)
    valid = make_cancellation(rescue.rescue_id, officers[0].key)
    for invalid in (
        used.replace(earlier.rescue_id.encode(), rescue.rescue_id.encode()),
        make_cancellation(rescue.rescue_id, other_officers[0].key),
        make_cancellation("not an ID", officers[0].key),
        sign({"format": "another-statement/1", "rescue_id": rescue.rescue_id}, officers[0].key),
        valid[:-1],
        b"",
        bytes(70_000),
    ):
        with pytest.raises(InvalidField):
            client.cancel_rescue(invalid)
    assert shown(client) == rescue


def test_a_rotation_of_the_key_does_not_fend_off_a_cancellation(
    client, officers, other_officers, monkeypatch
):
    rescue = client.announce_rescue(certificates(other_officers), 2)
    commit_header = epochs.commit_header

    def rotate_first(*arguments):
        monkeypatch.undo()
        client.rotate_key_encryption_key(1)
        commit_header(*arguments)

    monkeypatch.setattr(epochs, "commit_header", rotate_first)
    client.cancel_rescue(make_cancellation(rescue.rescue_id, officers[0].key), 0)
    assert not shown(client).rescue_id


def test_an_announcement_is_rejected_for_invalid_officers_and_during_a_ceremony(client, other_officers):
    valid = certificates(other_officers)
    for invalid in (([], 2), (valid[:2], 2), (valid, 1), (valid, 4), ([b"x"] * 3, 2), (valid[:1] * 3, 2)):
        with pytest.raises(InvalidField):
            client.announce_rescue(*invalid)
    client.verify_security_domain(0)
    with pytest.raises(CeremonyState):
        client.announce_rescue(valid, 2, 0)
    assert not shown(client).rescue_id


def test_a_restore_neither_brings_back_nor_removes_a_rescue(client, other_officers, tmp_path):
    before, during = (open_location(str(tmp_path / name)) for name in ("before", "during"))
    backups.take(client, before, lambda *_: None)
    rescue = client.announce_rescue(certificates(other_officers), 2)
    backups.take(client, during, lambda *_: None)
    backups.restore(client, before, lambda *_: None)
    client.rotate_key_encryption_key()
    assert shown(client) == rescue
    client.withdraw_rescue(rescue.rescue_id)
    backups.restore(client, during, lambda *_: None)
    assert not shown(client).rescue_id


@pytest.mark.parametrize("days", [8, -8])
def test_one_wrong_clock_does_not_shorten_the_wait(
    make_api_pool, officers, other_officers, monkeypatch, days
):
    """A slow clock could backdate the announcement, and a fast one could end the wait."""
    pool = new_pool(make_api_pool, officers)
    clock = pool.servers[0].partition.serving().replica.clock
    stable_header = epochs.stable_header

    def jump_afterwards(*arguments):
        """An earlier jump would end the partition's lease, and the request would be rejected."""
        header = stable_header(*arguments)
        monkeypatch.undo()
        clock.wall_time_ms = lambda: system_time_ms() + timedelta(days=days) // timedelta(milliseconds=1)
        return header

    monkeypatch.setattr(epochs, "stable_header", jump_afterwards)
    with pool.client("administrator") as client:
        rescue = client.announce_rescue(certificates(other_officers), 2, 0)
        assert abs(rescue.due.seconds - system_time_ms() / 1000 - WEEK.total_seconds()) < 600
        until(clock.is_off, 30, "the clocks to be compared")
        assert not any(client.partition_status(index).rescue.is_due for index in range(3))
        assert not skips_quorum(client, other_officers, 2, 1)
    pool.down()


@pytest.mark.full
@pytest.mark.parametrize("change", ["rotate_shares", "new_generation"])
def test_a_rescue_ends_when_the_quorum_changes_the_officers(make_api_pool, officers, other_officers, change):
    pool = new_pool(make_api_pool, officers)
    with pool.client("administrator") as client:
        client.announce_rescue(certificates(other_officers), 2)
        client.advance_clock(2 * WEEK)
        begun = pool.approve(client, getattr(client, change)(certificates(officers), 3))
        assert prove(pool, client, begun, officers).complete
        assert not shown(client).rescue_id
        assert not skips_quorum(client, other_officers)
    pool.down()


def metric(pool):
    url = f"http://{pool.servers[1].partition.settings.metrics_endpoint}/metrics/local"
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as response:
        (line,) = (line for line in response.read().decode().splitlines() if line.startswith(METRIC))
    return float(line.split()[1])


def test_the_printed_commands_announce_cancel_and_complete_a_rescue(
    make_api_pool, officers, other_officers, tmp_path
):
    pool = new_pool(make_api_pool, officers)
    for name, officer in zip(("a", "b", "c", "old"), (*other_officers, officers[0]), strict=True):
        (tmp_path / f"{name}.crt").write_bytes(officer_files.certificate_pem(officer.certificate_der))
        (tmp_path / f"{name}.key").write_bytes(officer_files.save_private_key(officer.key))

    def run(command, code=0, data_dir=pool.directory):
        done = mhsm(*shlex.split(command), f"--data-dir={data_dir}", cwd=tmp_path, check=False)
        assert done.returncode == code, done.stderr
        return done

    def printed(done):
        (line,) = (line for line in done.stderr.splitlines() if line.startswith("next: mhsm "))
        return line.removeprefix("next: mhsm ")

    def findings():
        return {each["code"]: each for each in json.loads(run("status --json").stdout)["findings"]}

    announce = "security-domain announce-rescue --required 2 --officer a.crt b.crt c.crt"
    cancel = "security-domain cancel-rescue"
    run(f"{cancel} --officer-key old.key", 1)
    assert ("RESCUE_ANNOUNCED" in findings(), metric(pool)) == (False, 0)

    rescue_id = json.loads(run(f"{announce} --json").stdout)["rescue_id"]
    message = findings()["RESCUE_ANNOUNCED"]["message"]
    assert all(
        text in message for text in (rescue_id, *(words(each.certificate_der) for each in other_officers))
    )
    assert abs(metric(pool) - system_time_ms() / 1000 - WEEK.total_seconds()) < 600
    run(f"{cancel} --officer-key a.key", 1)
    run(f"{cancel} --officer-key old.key --rescue-id {rescue_id} --output signed", data_dir=tmp_path / "none")
    assert "RESCUE_ANNOUNCED" in findings()
    run(f"{cancel} --cancellation signed")
    run(f"{cancel} --cancellation signed", 1)

    run("client create nobody")
    run(announce)
    run(f"{cancel} --as nobody", 1)
    for how in ("", "--officer-key old.key --as nobody"):
        run(announce)
        assert json.loads(run(f"{cancel} {how} --json").stdout)["cancelled"]
        assert "RESCUE_ANNOUNCED" not in findings()

    complete = printed(run(announce))
    early = run(f"{complete} --json")
    assert (json.loads(early.stdout)["stage"], "not due until" in early.stderr) == ("old quorum", True)
    run("security-domain cancel --attempt generation.json")
    Path(tmp_path, "generation.json").unlink()
    run("clock advance 169h")
    run(printed(run(complete)).replace("FILE", "new.json"))
    with pool.client("administrator") as client:
        assert prove(pool, client, client.get_ceremony(), other_officers).complete
        assert audited(client, "NewGeneration")[-1].properties["newRequired"] == 2
        assert audited(client, "AnnounceRescue")[-1].properties["due"]
        assert not shown(client).rescue_id
    assert metric(pool) == 0
    assert container.parse((tmp_path / "new.json").read_bytes()).generation == 2
    pool.down()


@pytest.mark.full
@pytest.mark.pool
@pytest.mark.independent
def test_the_wait_continues_across_restarts(make_pool, officers, other_officers):
    pool = make_pool(attended=True, options=("--testing",))
    pool.activate(officers, 2)
    with pool.client("administrator") as client:
        rescue = client.announce_rescue(certificates(other_officers), 2)
        client.advance_clock("6d")
    lock(pool)
    with pool.client("administrator") as client:
        assert shown(client) == rescue, "the officers who unlock the pool can see it"
    pool.unlock(officers[:2])
    with pool.client("administrator") as client:
        assert not skips_quorum(client, other_officers)
        client.advance_clock("25h")
        begun = client.new_generation(certificates(other_officers), 2)
        assert prove(pool, client, begun, other_officers).complete
    lock(pool)
    pool.unlock(other_officers[1:])
