"""The lag, the bound on the backlog, refills, and what the link cannot do."""

from __future__ import annotations

from dataclasses import replace

import pytest

from hsm_pool import limits
from hsm_pool.errors import BackupRefused, PartitionStarting, PermissionDenied, RegionState, WriteNotVerified
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.access.vault_access import VAULT_ADMINISTRATOR
from hsm_pool.partition.core.commands import (
    AdvanceClock,
    AdvanceRestore,
    CommitRestore,
    CreateVault,
    DeleteRoleAssignment,
    EnablePurgeProtection,
    EndReplication,
    ResetParts,
    SetRegionLag,
    StageRecords,
    StartReplication,
    StartRestore,
    UpdateSettings,
)
from hsm_pool.partition.core.model import (
    REFILL,
    RESTORE,
    RoleAssignment,
    VaultRecord,
    estimated_bytes,
    name_of,
)
from hsm_pool.partition.core.regions import catch_up, journal
from hsm_pool.partition.store import codec
from tests.unit.partition.core.regions.pair import LINK_ID, join, new_pair, new_primary, synchronize

MINUTE_MS = 60_000


def test_a_pool_with_one_region_stores_nothing_for_replication():
    primary = new_primary()
    primary.create("k")
    primary.assign("alice")
    assert {name[0] for name in primary.state.names()} == {"pool", "key", "version", "principal", "roles"}


def test_each_change_waits_for_its_own_lag_on_the_test_clock():
    primary, extension = new_pair()
    primary.run(SetRegionLag(6 * MINUTE_MS))
    first = primary.create("k")
    primary.run(AdvanceClock(5 * MINUTE_MS))
    second = primary.create("k")
    synchronize(primary, extension)
    assert extension.key("k") is None
    assert extension.state.pool().clock_offset_ms == 5 * MINUTE_MS

    extension.run(AdvanceClock(MINUTE_MS))
    synchronize(primary, extension)
    assert extension.key("k").version_ids == (first,)

    primary.run(SetRegionLag(0))
    synchronize(primary, extension)
    assert extension.key("k").version_ids == (first, second)


def test_a_lagging_older_version_never_becomes_the_newest():
    primary, extension = new_pair()
    primary.run(SetRegionLag(2_000))
    older = []
    for now_ms in (10_000, 11_000):
        primary.now_ms = now_ms
        older.append(primary.create("k"))
    extension.now_ms = 11_500
    newest = extension.create("k")
    for arrived, now_ms in enumerate((11_600, 12_100, 13_100)):
        primary.now_ms = now_ms
        synchronize(primary, extension)
        assert extension.key("k").version_ids == (*older[:arrived], newest)


def test_settings_replicate_and_vaults_do_not():
    primary, extension = new_pair()
    in_vault = RoleAssignment("name", "alice", VAULT_ADMINISTRATOR.role_definition_id, "/vaults/contoso")
    primary.run(CreateVault(VaultRecord("contoso", 1), (in_vault,)))
    local = primary.assign("alice")
    primary.run(UpdateSettings(key_management_through_arm=True))
    primary.run(EnablePurgeProtection())
    synchronize(primary, extension)
    assert extension.state.pool() == primary.state.pool()
    assert [entry.name for entry in extension.assignments()] == [local]
    assert len(extension.state.access_records()) == 1

    extension.run(DeleteRoleAssignment("/keys", local))
    synchronize(primary, extension)
    assert [entry.scope for entry in primary.assignments()] == ["/vaults/contoso"]


@pytest.mark.slow
def test_the_backlog_stops_growing_while_the_link_is_cut(monkeypatch):
    monkeypatch.setattr(limits, "REGION_CHANGES_IN_FLIGHT_MAX", 10)
    primary, extension = new_pair()
    primary.create("known")
    synchronize(primary, extension)

    def churn(start: int) -> int:
        for number in range(start, start + 30):
            for name in (f"k{number}", "known"):
                primary.create(name)
                primary.purge(name)
            primary.run(DeleteRoleAssignment("/keys", primary.assign(f"p{number}")))
        return sum(len(record.writes) for record in primary.state.journal())

    assert churn(0) == churn(30)
    synchronize(primary, extension)
    assert extension.key("known") is None


def test_a_region_rejects_requests_until_it_is_filled(monkeypatch):
    monkeypatch.setattr(limits, "REGION_MESSAGE_CHANGES_MAX", 2)
    primary = new_primary()
    primary.assign("alice")
    for number in range(9):
        primary.create(f"k{number}")
    extension = join(primary)
    while extension.key("k5") is None:
        primary.receive(extension.send())
        extension.receive(primary.send())
    primary.purge("k0")
    primary.create("a")
    with pytest.raises(PartitionStarting):
        roles.check_anywhere(extension.state, ("alice",), (roles.DataAction.KEYS_SIGN,))
    synchronize(primary, extension)
    roles.check_anywhere(extension.state, ("alice",), (roles.DataAction.KEYS_SIGN,))
    assert extension.contents() == primary.contents()


def test_a_refill_that_the_primary_outruns_starts_again(monkeypatch):
    monkeypatch.setattr(limits, "REGION_REFILL_CHANGES_MAX", 5)
    primary = new_primary()
    extension = join(primary)
    primary.receive(extension.send())
    for number in range(20):
        primary.create(f"k{number}")
    assert len(primary.state.journal()) == 5
    synchronize(primary, extension)
    assert extension.contents() == primary.contents()


def test_a_full_restore_refills_the_extension_and_discards_its_changes():
    primary, extension = new_pair()
    primary.create("backed-up")
    backup = primary.key("backed-up"), primary.version("backed-up")
    primary.create("later")
    synchronize(primary, extension)
    extension.create("undelivered")
    extension.assign("mallory")
    late = extension.send()

    primary.run(StartRestore("r", b"", 1))
    primary.run(StageRecords("r", 0, backup, last=True))
    primary.run(CommitRestore("r"))
    synchronize(primary, extension)
    assert extension.state.get(REFILL)
    while not primary.state.get(RESTORE).phase.over:
        primary.run(AdvanceRestore("r"))
    assert not primary.receive(late)
    synchronize(primary, extension)
    assert [str(object_id) for object_id in extension.state.object_ids(9)] == ["backed-up"]
    assert extension.contents() == primary.contents()
    assert extension.state.journal() == []


def test_a_backup_of_the_extension_cannot_delete_the_primarys_vaults():
    primary, _ = new_pair()
    primary.run(CreateVault(VaultRecord("contoso", 1)))
    primary.run(StartRestore("r", b"", 1))
    primary.run(StageRecords("r", 0, (), last=True))
    with pytest.raises(BackupRefused, match="no vaults"):
        primary.run(CommitRestore("r"))
    primary.run(StageRecords("r", 0, (VaultRecord("contoso", 1),), last=True))
    primary.run(CommitRestore("r"))


def test_a_reset_covers_the_extensions_keys_clock_and_lag():
    primary, extension = new_pair()
    extension.run(SetRegionLag(MINUTE_MS))
    extension.run(AdvanceClock(MINUTE_MS))
    extension.create("k")
    primary.run(ResetParts((("controls",),), (), (), clock_offset_ms=0))
    synchronize(primary, extension)
    assert (extension.key("k"), extension.state.pool().clock_offset_ms, extension.record.lag_ms) == (
        None,
        0,
        0,
    )


def test_a_lost_primary_is_refilled_and_its_old_messages_are_rejected():
    primary, extension = new_pair()
    primary.create("arrived")
    synchronize(primary, extension)
    primary.create("lost")
    old = primary.send()
    primary = join(extension, b"n" * 32)
    with pytest.raises(PermissionDenied):
        extension.receive(old)
    synchronize(primary, extension)
    assert primary.record.is_primary
    assert [str(object_id) for object_id in primary.state.object_ids(9)] == ["arrived"]


def test_a_delayed_handover_request_cannot_discard_a_region_that_has_joined():
    primary = new_primary()
    extension = join(primary)
    delayed = StartReplication(True, b"n" * 32, primary.record)
    synchronize(primary, extension)
    with pytest.raises(RegionState):
        primary.run(delayed)


def test_a_repeated_handover_keeps_the_first_one_valid():
    primary = new_primary()
    extension = join(primary)
    join(primary, b"n" * 32)
    assert primary.record.link_id == LINK_ID
    synchronize(primary, extension)
    assert not extension.state.get(REFILL)


def test_an_unfilled_region_cannot_fill_the_other():
    with pytest.raises(PartitionStarting):
        join(join(new_primary()))


def test_a_changed_or_reflected_message_is_rejected_and_names_are_hidden():
    primary, extension = new_pair()
    version_id = primary.create("payroll-signing")
    sealed = primary.send()
    assert b"payroll" not in sealed
    assert version_id.encode() not in sealed
    for forged in (
        sealed[:-1],
        sealed[:20] + bytes([sealed[20] ^ 1]) + sealed[21:],
        b"short",
        extension.send(),
    ):
        with pytest.raises(PermissionDenied):
            extension.receive(forged)


def test_a_message_does_not_reveal_the_length_of_a_name():
    lengths = set()
    for name in ("a", "a" * 20):
        primary, _ = new_pair()
        primary.create(name)
        lengths.add(len(primary.send()))
    assert len(lengths) == 1


@pytest.mark.parametrize("writer", [0, 1], ids=["primary writes", "extension writes"])
@pytest.mark.parametrize("rolled_back", [0, 1], ids=["primary", "extension"])
def test_a_region_that_was_rolled_back_stops_serving_and_is_refilled(rolled_back, writer):
    """Guarantee G6 across regions."""
    regions = new_pair()
    behind = regions[rolled_back]
    other = regions[1 - rolled_back]
    earlier = behind.state
    regions[writer].create("replicated")
    synchronize(*regions)
    behind.state = earlier
    behind.receive(other.send())
    assert behind.state.get(REFILL)
    synchronize(*regions)
    behind.create("afterwards")
    synchronize(*regions)
    assert [str(object_id) for object_id in behind.state.object_ids(9)] == ["afterwards", "replicated"]
    assert behind.contents() == other.contents()


def test_a_rollback_is_detected_although_the_counts_agree():
    primary, extension = new_pair()
    disks = extension.state
    extension.create("replicated")
    synchronize(primary, extension)
    extension.state = disks
    extension.create("discarded")
    assert extension.record.written == primary.record.received
    synchronize(primary, extension)
    assert extension.contents() == primary.contents()
    assert (extension.key("discarded"), extension.record.discarded) == (None, 1)


def test_a_rollback_is_detected_although_the_eras_agree():
    primary, extension = new_pair()
    disks = primary.state
    for name in ("first", "second"):
        primary.state = disks
        primary.run(ResetParts((("controls",),), (), (), clock_offset_ms=0))
        primary.create(name)
        synchronize(primary, extension)
    assert extension.contents() == primary.contents()


def test_a_rollback_is_detected_although_a_late_message_repeats_what_was_lost():
    primary, extension = new_pair()
    primary.create("k")
    synchronize(primary, extension)
    disks = extension.state
    primary.update("k", enabled=False, tags={"by": "primary"})
    late = primary.send()
    synchronize(primary, extension)
    extension.state = disks
    extension.update("k", tags={"by": "extension"})
    extension.receive(late)
    synchronize(extension, primary)
    assert primary.version("k").tags == extension.version("k").tags == {"by": "primary"}


def test_a_rolled_back_region_keeps_the_only_complete_copy():
    primary = new_primary()
    extension = join(primary)
    primary.receive(extension.send())
    disks = primary.state
    primary.create("k")
    extension.receive(primary.send())
    primary.state = disks
    synchronize(primary, extension)
    assert not primary.state.get(REFILL)
    assert extension.state.get(REFILL)


@pytest.mark.slow
def test_overwritten_values_take_limited_space_during_a_lag():
    primary, extension = new_pair()
    primary.create("k")
    primary.run(SetRegionLag(MINUTE_MS))
    for number in range(100):
        primary.update("k", tags={str(tag): f"{number:256}" for tag in range(15)})
    assert estimated_bytes(*primary.state.journal()) < 150_000
    primary.now_ms += MINUTE_MS
    synchronize(primary, extension)
    assert extension.contents() == primary.contents()


def test_removing_the_extension_removes_every_replication_record(monkeypatch):
    monkeypatch.setattr(limits, "REGION_MESSAGE_CHANGES_MAX", 2)
    primary, _ = new_pair()
    for number in range(5):
        primary.create(f"k{number}")
    while primary.record:
        primary.run(EndReplication())
        primary.create("busy")
    assert {name[0] for name in primary.state.names()} == {"pool", "key", "version"}


def test_only_a_filled_primary_runs_scheduled_work():
    primary, extension = new_pair()
    assert journal.runs_scheduled_work(primary.state)
    assert journal.runs_scheduled_work(new_primary().state)
    assert not journal.runs_scheduled_work(extension.state)
    assert not journal.runs_scheduled_work(join(extension).state)


def test_scheduled_work_waits_for_due_changes_but_not_for_a_silent_region():
    primary, extension = new_pair()
    waiting = catch_up.CatchUp()
    assert not waiting.must_wait(primary.state, 0)
    extension.run(SetRegionLag(MINUTE_MS))
    for name in "ab":
        extension.create(name)
    primary.run(AdvanceClock(MINUTE_MS))
    primary.receive(extension.send())
    assert waiting.must_wait(primary.state, 0), "the extension does not have the new time"
    extension.receive(primary.send())
    primary.receive(extension.send(), changes_max=1)
    assert waiting.must_wait(primary.state, 6), "its changes are arriving"
    primary.receive(extension.send())
    assert not waiting.must_wait(primary.state, 6)

    waiting.note_start()
    assert [waiting.must_wait(primary.state, now) for now in (10, 14, 15, 16)] == [True, True, False, False]
    primary.run(AdvanceClock(MINUTE_MS))
    assert [waiting.must_wait(primary.state, now) for now in (20, 24, 25, 26)] == [True, True, False, False]


def test_a_receiver_does_not_store_what_its_faulty_decoder_returned(monkeypatch):
    primary, extension = new_pair()
    primary.create("k")
    message = primary.send()
    real = codec.decode_version
    monkeypatch.setattr(codec, "decode_version", lambda sent: replace(real(sent), created_ms=5))
    with pytest.raises(WriteNotVerified):
        extension.receive(message)


def test_an_update_repairs_a_version_that_arrived_as_a_placeholder():
    primary, extension = new_pair()
    primary.create("k")
    synchronize(primary, extension)
    extension.state = extension.state.apply({name_of(extension.version("k")): None})
    primary.update("k", tags={"a": "b"})
    synchronize(primary, extension)
    assert extension.contents() == primary.contents()
