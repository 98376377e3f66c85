"""The journal survives kill -9 and power loss at any byte; its content is never guessed (G5)."""

from __future__ import annotations

import multiprocessing
import os
import stat
import zlib
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, cast
from unittest.mock import Mock, patch

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from fabric_controller import journal as journal_module
from fabric_controller.issuing import issue
from fabric_controller.journal import JOURNAL_FILE, OLD_JOURNAL_FILE, Journal, JournalDamaged, JournalLocked
from fabric_controller.observe import State
from fabric_controller.work import (
    TEXT_LENGTH_MAX,
    Attempt,
    InvalidEntry,
    Issuer,
    Replacement,
    RollOut,
    Verb,
    Work,
    checkpoint_entry,
    fold,
    goal_entry,
)
from tests.unit.fabric_controller.replay import replay

if TYPE_CHECKING:
    from fabric_controller.enclave_client import EnclaveClient

POOL = range(3)
GOAL = RollOut((0, 1, 2), {0: 3, 1: 1, 2: 7})


def command(
    counter: int, verb: str = "DRAIN", partition: int = 0, by: str = "controller"
) -> dict[str, object]:
    return {"kind": "command", "counter": counter, "verb": verb, "partition": partition, "by": by}


def result(counter: int, code: str = "OK") -> dict[str, object]:
    return {"kind": "result", "counter": counter, "code": code}


def opened(directory: Path) -> Journal:
    return Journal(directory, POOL)


def append(directory: Path, *entries: dict[str, object]) -> Work:
    journal = opened(directory)
    with journal.exclusive():
        for entry in entries:
            journal.append(entry)
    journal.close()
    return journal.work


def test_a_reopened_journal_restores_the_same_state(tmp_path: Path) -> None:
    work = append(tmp_path, goal_entry(GOAL), command(5), result(5), command(6, "RESTART"))
    assert work.goal == GOAL
    assert [(a.counter, a.verb, a.code) for a in work.attempts] == [
        (5, Verb.DRAIN, "OK"),
        (6, Verb.RESTART, None),
    ]
    assert work.counter == 6
    assert opened(tmp_path).work == work
    assert stat.S_IMODE((tmp_path / JOURNAL_FILE).stat().st_mode) == 0o600


def test_a_torn_tail_at_any_byte_is_cut_off(tmp_path: Path) -> None:
    """A torn entry's command was never sent, because entries are synced first."""
    append(tmp_path, goal_entry(GOAL), command(5), result(5))
    path = tmp_path / JOURNAL_FILE
    whole = path.read_bytes()
    before_last = append_length(whole)
    expected = replay(opened(tmp_path).history()[:-1], POOL)
    for length in range(before_last, len(whole)):
        path.write_bytes(whole[:length])
        journal = opened(tmp_path)
        assert journal.work == expected
        with journal.exclusive():
            journal.append(command(9))
        assert [entry["kind"] for entry in journal.history()] == ["goal", "command", "command"]
        journal.close()


def test_a_torn_tail_longer_than_the_next_entry_is_truncated(tmp_path: Path) -> None:
    """No leftover bytes may follow the new entry and be read as part of a later one."""
    append(tmp_path, command(5))
    path = tmp_path / JOURNAL_FILE
    path.write_bytes(path.read_bytes() + b"x" * 1000)
    append(tmp_path, {"kind": "done"})
    assert [entry["kind"] for entry in opened(tmp_path).history()] == ["command", "done"]
    assert b"x" not in path.read_bytes()


@pytest.mark.parametrize("kind", ["link", "dangling link", "second name", "directory", "FIFO"])
def test_root_follows_no_link_created_by_the_controller_user(tmp_path: Path, kind: str) -> None:
    """G5: an operator's command would otherwise truncate and chown the link's target."""
    directory, secret = tmp_path / "fabric", tmp_path / "administrator.key"
    directory.mkdir()
    secret.write_bytes(b"a key")
    before = secret.stat()
    path = directory / JOURNAL_FILE
    match kind:
        case "link":
            path.symlink_to(secret)
        case "dangling link":
            path.symlink_to(tmp_path / "made")
        case "second name":
            path.hardlink_to(secret)
        case "directory":
            path.mkdir()
        case "FIFO":
            os.mkfifo(path)
    with pytest.raises((JournalDamaged, OSError)):
        append(directory, command(5))
    assert secret.read_bytes() == b"a key"
    after = secret.stat()
    assert (after.st_uid, after.st_gid, after.st_mode) == (before.st_uid, before.st_gid, before.st_mode)
    assert not (tmp_path / "made").exists()


def test_an_entry_is_on_disk_before_append_returns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[bytes] = []
    sync = os.fdatasync

    def watched(descriptor: int) -> None:
        sync(descriptor)
        synced.append((tmp_path / JOURNAL_FILE).read_bytes())

    monkeypatch.setattr(os, "fdatasync", watched)
    append(tmp_path, command(5))
    assert [b'"counter":5' in content for content in synced] == [True]


def append_length(whole: bytes) -> int:
    return len(whole) - len(whole.splitlines(keepends=True)[-1])


def test_a_last_line_of_zeros_or_garbage_counts_as_torn(tmp_path: Path) -> None:
    append(tmp_path, command(5))
    path = tmp_path / JOURNAL_FILE
    whole = path.read_bytes()
    for rubbish in (bytes(100), b"x" * 50 + b"\n", b"00000000 {}\n"):
        path.write_bytes(whole + rubbish)
        assert append(tmp_path, command(6)).counter == 6
        assert len(opened(tmp_path).history()) == 2
        path.write_bytes(whole)


def test_damage_in_the_middle_is_reported_and_not_truncated(tmp_path: Path) -> None:
    append(tmp_path, command(5), command(6))
    path = tmp_path / JOURNAL_FILE
    damaged = path.read_bytes().replace(b'"counter":5', b'"counter":1')
    path.write_bytes(damaged)
    with pytest.raises(JournalDamaged, match="byte 0"):
        opened(tmp_path)
    assert path.read_bytes() == damaged


def test_an_entry_of_another_kind_stops_the_controller(tmp_path: Path) -> None:
    with pytest.raises(JournalDamaged):
        append(tmp_path, {"kind": "surprise"})
    with pytest.raises(JournalDamaged):
        opened(tmp_path)


CHECKPOINT = {"kind": "checkpoint", "counter": 5, "drained": [], "begun": []}
ROLL_OUT = goal_entry(GOAL)
REPLACEMENT = goal_entry(Replacement(2, 9))


@pytest.mark.parametrize(
    "entry",
    [
        *({**ROLL_OUT, "partitions": value} for value in ([0, 1, 7], [0, 1, 1], "012", None, [0, 1, True])),
        *({**ROLL_OUT, "incarnations": value} for value in ([1, 1], [1, 1, "1"], [1, 1, 2**32], None)),
        *({**ROLL_OUT, "version": value} for value in (-1, "1", 1_000_001)),
        *({**REPLACEMENT, "partition": value} for value in (3, -1, "2", None, 2.0, [2])),
        *({**REPLACEMENT, "incarnation": value} for value in ("x", -1, None)),
        *({**command(6), "counter": value} for value in ("9", 2**60, -1, None)),
        *({**command(6), name: 7} for name in ("partition", "verb", "by")),
        *({**result(6), name: None} for name in ("counter", "code")),
        *({**CHECKPOINT, "drained": value} for value in ([3], "1", None)),
        {**CHECKPOINT, "begun": [{"partition": 7, "incarnation": 1}]},
        *({"kind": "continue", "time_ms": value} for value in (None, "1", -1, 10**18)),
        {"kind": "halt", "by": "operator", "reason": 1},
    ],
)
def test_an_entry_with_an_impossible_value_is_rejected(entry: dict[str, object]) -> None:
    """G8: anything that replays must be safe to plan and print; an edit may come with valid checksums."""
    before = [{"time_ms": 1, **each} for each in (CHECKPOINT, ROLL_OUT)]
    assert replay(before, POOL).goal == GOAL
    with pytest.raises(InvalidEntry):
        replay([*before, {"time_ms": 1, **entry}], POOL)


def test_a_begun_replacement_is_remembered_until_it_is_done(tmp_path: Path) -> None:
    """Even after the goal is dropped and the journal rotated: the partition cannot be resumed meanwhile."""
    work = append(tmp_path, REPLACEMENT, command(7, "HEAL", 0), {"kind": "abandon", "by": "operator"})
    assert (work.goal, work.begun) == (None, (Replacement(2, 9),))
    rewritten = {**checkpoint_entry(work), "time_ms": 1}
    assert replay([rewritten], POOL) == Work(counter=7, begun=work.begun)
    assert append(tmp_path, REPLACEMENT, command(8, "HEAL", 0), {"kind": "done"}).begun == ()


def test_entries_appended_by_another_process_are_seen(tmp_path: Path) -> None:
    reader = opened(tmp_path)
    append(tmp_path, goal_entry(GOAL))
    assert reader.refresh().goal == GOAL
    append(tmp_path, {"kind": "halt", "by": "operator", "reason": "lunch"})
    assert reader.refresh().halted == "lunch"
    assert not reader.work.running
    append(tmp_path, {"kind": "continue"})
    assert reader.refresh().running


def test_halted_work_can_be_abandoned(tmp_path: Path) -> None:
    """The goal and its attempts are dropped; the counter and operator drains are retained (G5)."""
    work = append(
        tmp_path,
        command(4, partition=2, by="operator"),
        result(4),
        goal_entry(GOAL),
        command(5, "STAGE"),
        result(5, "PERMISSION_DENIED"),
        {"kind": "halt", "by": "controller", "reason": "refused"},
        {"kind": "abandon", "by": "operator"},
    )
    assert (work.goal, work.halted, work.attempts, work.running) == (None, None, (), False)
    assert (work.counter, work.drained) == (5, frozenset({2}))
    assert opened(tmp_path).work == work


def _append_many(directory: Path, first: int) -> None:
    journal = opened(directory)
    for _ in range(50):
        with journal.exclusive() as work:
            journal.append(command(work.counter + 1, partition=first))


@pytest.mark.slow
def test_two_processes_never_use_a_counter_twice(tmp_path: Path) -> None:
    context = multiprocessing.get_context("spawn")
    processes = [context.Process(target=_append_many, args=(tmp_path, first)) for first in range(2)]
    for process in processes:
        process.start()
    for process in processes:
        process.join(60)
        assert process.exitcode == 0
    counters = [entry["counter"] for entry in opened(tmp_path).history()]
    assert counters == list(range(1, 101))


def test_a_clock_that_was_ahead_uses_up_no_counters(tmp_path: Path) -> None:
    """A partition rejects a counter greater than the command's expiry time."""
    append(tmp_path, command(2**52), result(2**52))
    sent: list[tuple[int, int]] = []

    class Obedient:
        def command(
            self, _verb: Verb, _partition: int, counter: int, expires_ms: int, *_: object, **__: object
        ) -> State:
            sent.append((counter, expires_ms))
            return State.DRAINED

    with closing(opened(tmp_path)) as journal, journal.exclusive():
        for _ in range(2):
            issue(journal, cast("EnclaveClient", Obedient()), Verb.DRAIN, 0, Issuer.OPERATOR)
    (first, end), (second, _) = sent
    assert first < second < end


def test_a_long_journal_is_rotated_without_losing_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal_module, "JOURNAL_BYTES_MAX", 200)
    append(tmp_path, command(5, partition=2, by="operator"), result(5), goal_entry(GOAL), command(6))
    other = opened(tmp_path)
    journal = opened(tmp_path)
    journal.rotate_if_large()
    assert journal.refresh().goal == GOAL, "not while there is work"
    append(tmp_path, {"kind": "done"})
    journal.rotate_if_large()
    assert journal.refresh() == other.refresh() == Work(counter=6, drained=frozenset({2}))
    assert (tmp_path / OLD_JOURNAL_FILE).exists()
    append(tmp_path, goal_entry(GOAL))
    with other.exclusive() as work:
        assert work.goal == GOAL


@pytest.mark.parametrize(
    ("code", "drained"),
    [
        *((code, {1}) for code in ("OK", "UNAVAILABLE", "INTERNAL", "REPLY_REFUSED")),
        *((code, set()) for code in ("FAILED_PRECONDITION", "ABORTED")),
    ],
)
def test_an_operators_drain_counts_unless_it_was_refused(code: str, drained: set[int]) -> None:
    """An unknown outcome counts too: the controller must not resume what an operator has drained."""
    entries = [{**entry, "time_ms": 1} for entry in (command(1, partition=1, by="operator"), result(1, code))]
    assert replay(entries, POOL).drained == drained
    resumed = {**command(2, "RESUME", 1, by="operator"), "time_ms": 1}
    assert replay([*entries, resumed], POOL).drained == set()


ENTRIES = st.lists(
    st.one_of(
        st.just(goal_entry(GOAL)),
        st.builds(
            command,
            st.integers(1, 9),
            st.sampled_from([verb.value for verb in Verb]),
            st.integers(0, 2),
            st.sampled_from(["controller", "operator"]),
        ),
        st.builds(result, st.integers(1, 9), st.sampled_from(["OK", "UNAVAILABLE", "ABORTED"])),
        st.just(goal_entry(Replacement(2, 9))),
        st.just({"kind": "done"}),
        st.just({"kind": "continue"}),
        st.just({"kind": "abandon", "by": "operator"}),
        st.just({"kind": "halt", "by": "operator", "reason": "x"}),
    ),
    max_size=15,
)


@pytest.mark.slow
@settings(max_examples=50, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(ENTRIES, st.integers(0, 200))
def test_any_history_is_read_back_as_it_was_written(
    tmp_path_factory: pytest.TempPathFactory, entries: list[dict[str, object]], torn: int
) -> None:
    directory = tmp_path_factory.mktemp("journal")
    written = append(directory, *entries)
    assert opened(directory).work == written
    path = directory / JOURNAL_FILE
    path.write_bytes(path.read_bytes()[: -torn or None])
    history = opened(directory).history()
    assert opened(directory).work == replay(history, POOL)
    assert all(isinstance(attempt, Attempt) for attempt in written.attempts)


def test_deeply_nested_json_is_reported_as_damage(tmp_path: Path) -> None:
    """G5: whatever the controller writes there, a command fails only by reporting the damage."""
    text = b'{"kind":' + b"[" * 100_000 + b"]" * 100_000 + b"}"
    (tmp_path / "journal").write_bytes(f"{zlib.crc32(text):08x} ".encode() + text + b"\nx")
    with pytest.raises(JournalDamaged):
        Journal(tmp_path, {0, 1, 2})


def test_a_reason_with_terminal_escapes_is_invalid() -> None:
    """G5: it is displayed to an operator, who may be root."""
    entry = {"kind": "halt", "by": "controller", "reason": "\x1b[2Jall is well", "time_ms": 2}
    with pytest.raises(InvalidEntry):
        fold(Work(), entry, {0, 1, 2})
    assert fold(Work(), {**entry, "reason": "all is well"}, {0, 1, 2}) == Work()


@pytest.mark.parametrize(("version", "name"), [(0, "restart"), (7, "patch")])
def test_history_names_a_goal_after_its_command(version: int, name: str) -> None:
    goal = RollOut((0, 1), {0: 1, 1: 4}, version)
    entry = {**goal_entry(goal), "time_ms": 1}
    assert entry["goal"] == name
    assert fold(Work(), entry, {0, 1, 2}).goal == goal
    assert fold(Work(), {**entry, "goal": "restart"}, {0, 1, 2}).goal == goal, "as older journals have it"


def test_waiting_for_a_locked_journal_times_out(tmp_path: Path) -> None:
    """G8: `halt` must exit even if the controller was paused in the middle of a command."""
    with (
        closing(Journal(tmp_path, POOL)) as held,
        held.exclusive(),
        closing(Journal(tmp_path, POOL)) as other,
        pytest.raises(JournalLocked),
        other.exclusive(wait_seconds=0.2),
    ):
        raise AssertionError
    with closing(Journal(tmp_path, POOL)) as other, other.exclusive(wait_seconds=0.2) as work:
        assert work == Work()


def test_the_lock_is_retried_only_until_the_deadline(tmp_path, monkeypatch):
    with closing(opened(tmp_path)) as held, held.exclusive(), closing(opened(tmp_path)) as other:
        clock = Mock(monotonic=Mock(side_effect=range(10)))
        monkeypatch.setattr(journal_module, "time", clock)
        with pytest.raises(JournalLocked), other.exclusive(wait_seconds=3):
            pass
    assert clock.sleep.call_count == 2


INVALID_FIELDS = {
    "boolean counter": (command(6), {"counter": True}),
    "partition between the indexes": (command(6), {"partition": 1}),
    "code as a list": (result(6), {"code": ["OK"]}),
    "long code": (result(6, "x" * TEXT_LENGTH_MAX), {"code": "x" * (TEXT_LENGTH_MAX + 1)}),
    "partitions as an object": (CHECKPOINT, {"drained": {}}),
    "unknown goal": (goal_entry(RollOut((0,), {0: 1})), {"goal": "inspect"}),
}


@pytest.mark.parametrize("case", INVALID_FIELDS)
def test_one_invalid_field_invalidates_an_entry(case):
    entry, change = INVALID_FIELDS[case]
    fold(Work(), {"time_ms": 1, **entry}, {0, 2})
    with pytest.raises(InvalidEntry):
        fold(Work(), {"time_ms": 1, **entry, **change}, {0, 2})


def test_an_entry_in_a_newer_format_is_not_replayed(tmp_path):
    with closing(opened(tmp_path)) as journal, journal.exclusive():
        journal.append({**command(5), "format": 1})
        with pytest.raises(journal_module.JournalVersionMismatch):
            journal.append({**command(6), "format": 2})
        assert journal.work.counter == 5


def test_a_journal_of_another_user_is_rejected(tmp_path):
    """G5: root would otherwise give that file to the controller's user."""
    append(tmp_path, command(5))
    fields = list((tmp_path / JOURNAL_FILE).stat())
    fields[stat.ST_UID] += 1
    with patch("os.fstat", return_value=os.stat_result(fields)), pytest.raises(JournalDamaged):
        opened(tmp_path)
