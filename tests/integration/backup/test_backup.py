"""Backup, restore and disaster recovery on real processes (G1, G3, G4, G8)."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from hsm_pool.client import backups, calls
from hsm_pool.client.builders import backup_calls
from hsm_pool.client.locations import Location, open_location
from hsm_pool.client.pool import Pool
from hsm_pool.errors import (
    BackupRefused,
    InvalidField,
    KeyExists,
    KeyNotFound,
    MHSMError,
    RestoreState,
)
from mhsm.backup.v1 import backup_pb2
from mhsm.keys.v1 import keys_pb2
from tests.support.role_tables import GUIDS
from tests.support.running_pool import RunningPool, TestOfficer, mhsm, until

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.shared_pool("failures", with_full=False),
]

EC = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}
AES = {"key_type": keys_pb2.KEY_TYPE_OCT, "size_bits": 256}
DIGEST = bytes(range(32))
ATTEMPTS_MAX = 12


def quiet(*_: object) -> None:
    """Report no progress."""


def contents(pool: Pool) -> dict[str, list[keys_pb2.Key]]:
    """Return all that a client can see: each key's versions, and the soft-deleted keys."""
    seen = {
        key.name: list(pool.list_key_versions(key.name.rsplit("/versions", 1)[0])) for key in pool.list_keys()
    }
    for deleted in pool.list_deleted_keys():
        seen[deleted.key.name + " deleted"] = [deleted.key]
    return seen


def fill(user: Pool, count: int) -> None:
    """Create keys of each type, some with versions, attributes and tags, and one soft-deleted."""
    for number in range(count):
        user.create_key(f"ec-{number}", **EC, tags={"number": str(number)})
    user.create_key("ec-0", **EC)
    user.create_key("wrap", **AES)
    user.create_key("rsa", key_type=keys_pb2.KEY_TYPE_RSA, size_bits=2048)
    user.update_key("keys/ec-1", key_attributes=calls.attributes(enabled=False))
    user.create_key("gone", **EC)
    user.delete_key("keys/gone")


@pytest.fixture
def filled(pool: RunningPool, officers: list[TestOfficer]) -> RunningPool:
    """The module's pool with a few keys, and none left from the previous test."""
    if "LOCKED" in pool.states():
        pool.unlock(officers[:2])
    pool.await_states(["SERVING"] * 3)
    pool.clear()
    with pool.client() as user:
        fill(user, 5)
    return pool


def take(pool: RunningPool, location: Path) -> None:
    """Take a full backup."""
    with pool.client("administrator") as administrator:
        backups.take(administrator, open_location(str(location)), quiet)


def test_a_restore_is_all_or_nothing(filled: RunningPool, tmp_path: Path) -> None:
    """G1, G2: a staging rejects additions; a cancel changes nothing; a commit replaces all keys."""
    take(filled, tmp_path / "backup")
    location = open_location(str(tmp_path / "backup"))
    with filled.client() as user, filled.client("administrator") as administrator:
        user.create_key("newer", **EC)
        before = contents(user)
        manifest = backups.manifest_of(location)
        state = administrator.call(backup_calls.start_restore(manifest))
        assert contents(user) == before
        assert user.sign("keys/newer", "ES256", DIGEST)
        for call in (
            lambda: user.create_key("other", **EC),
            lambda: user.update_key("keys/newer", tags={"changed": "yes"}),
            lambda: administrator.create_role_assignment("client/other", GUIDS["Crypto User"]),
            lambda: administrator.call(backup_calls.start_restore(manifest)),
            lambda: administrator.call(backup_calls.start_backup("a" * 32), 1),
            lambda: administrator.call(backup_calls.commit_restore(state.restore_id)),  # parts are missing
        ):
            with pytest.raises(RestoreState):
                call()
        part = location.read("part-00000", 1 << 22)
        for bad in (part[:-1], part + b"x", bytes([part[0] ^ 1]) + part[1:]):
            with pytest.raises(BackupRefused):
                administrator.call(backup_calls.stage_restore_part(state.restore_id, 0, bad))
        administrator.call(backup_calls.stage_restore_part(state.restore_id, 0, part))
        assert backups.cancel(administrator, quiet).phase == backup_pb2.RESTORE_PHASE_CANCELLED
        assert contents(user) == before
        with pytest.raises(RestoreState):
            administrator.call(backup_calls.commit_restore(state.restore_id))
        assert backups.restore(administrator, location, quiet).phase == backup_pb2.RESTORE_PHASE_DONE
        with pytest.raises(KeyNotFound):
            user.get_key("keys/newer")
        del before["keys/newer/versions/" + before_version(before, "newer")]
        assert contents(user) == before
        with pytest.raises(RestoreState):
            administrator.call(backup_calls.cancel_restore(state.restore_id))


def before_version(seen: dict[str, list[keys_pb2.Key]], key_id: str) -> str:
    """Return the newest version id of a key."""
    return next(name.rsplit("/", 1)[1] for name in seen if name.startswith(f"keys/{key_id}/"))


@pytest.mark.parametrize("then", ["repeated", "cancelled"])
@pytest.mark.full
def test_a_restore_killed_before_commit_can_be_retried_or_cancelled(
    filled: RunningPool, tmp_path: Path, then: str, officers: list[TestOfficer]
) -> None:
    """G1: all partitions die before the commit; a retry restores the backup, a cancel the old state."""
    location = open_location(str(tmp_path / "backup"))
    with filled.client() as user:
        at_backup = contents(user)
        take(filled, tmp_path / "backup")
        changed = change(user)
    with filled.client("administrator") as administrator:
        stage(administrator, location)
        filled.kill_everything()
        filled.await_states(["LOCKED"] * 3)
    filled.unlock(officers[:2])
    with filled.client("administrator") as administrator, filled.client() as user:
        with pytest.raises(RestoreState):
            user.create_key("other", **EC)
        found = administrator.call(backup_calls.get_restore())
        assert (found.phase, found.staged_parts) == (backup_pb2.RESTORE_PHASE_STAGING, [0])
        if then == "repeated":
            assert backups.restore(administrator, location, quiet).phase == backup_pb2.RESTORE_PHASE_DONE
        else:
            assert backups.cancel(administrator, quiet).phase == backup_pb2.RESTORE_PHASE_CANCELLED
        assert contents(user) == (at_backup if then == "repeated" else changed)


@pytest.mark.sampled("phase", "victims")
@pytest.mark.parametrize(
    ("phase", "victims"),
    [
        ("REMOVING", "the one that works"),
        ("PLACING", "all"),
        ("REMOVING", "all"),
        ("PLACING", "the one that works"),
    ],
)
@pytest.mark.full
def test_a_committed_restore_completes_after_partitions_are_killed(
    filled: RunningPool, tmp_path: Path, phase: str, victims: str, officers: list[TestOfficer]
) -> None:
    """G1: after a kill between two batches, the committed restore continues and leaves no old data."""
    location = open_location(str(tmp_path / "backup"))
    with filled.client() as user:
        for number in range(200):
            user.create_key(f"many-{number}", **AES)
        at_backup = contents(user)
    take(filled, tmp_path / "backup")
    for _ in range(ATTEMPTS_MAX):
        with filled.client() as user:
            assert change(user) != at_backup
        landed = killed_while_it_works(filled, location, phase, kill_all=victims == "all")
        if victims == "all" and landed:
            filled.await_states(["LOCKED"] * 3)
            filled.unlock(officers[:2])
        filled.await_states(["SERVING"] * 3)
        with filled.client("administrator") as administrator:
            until(
                lambda: administrator.call(backup_calls.get_restore()).phase == backup_pb2.RESTORE_PHASE_DONE,
                60,
                "the end of the restore, without a request",
            )
        for index in range(3):
            with filled.client(partition=index) as user:
                assert contents(user) == at_backup
        if landed:
            return
    raise AssertionError(f"no kill of {ATTEMPTS_MAX} came in the phase {phase}")


def change(user: Pool) -> dict[str, list[keys_pb2.Key]]:
    """Create, change, delete, purge and recover keys of a filled pool; return what clients see then."""
    user.create_key("newer", **EC)
    user.create_key("rsa", key_type=keys_pb2.KEY_TYPE_RSA, size_bits=2048)
    user.update_key("keys/ec-2", key_attributes=calls.attributes(enabled=False), tags={"changed": "yes"})
    user.update_key("keys/ec-1", key_attributes=calls.attributes(enabled=True))
    user.delete_key("keys/ec-3")
    user.delete_key("keys/wrap")
    user.purge_deleted_key("keys/wrap")
    user.recover_deleted_key("keys/gone")
    return contents(user)


def stage(administrator: Pool, location: Location) -> None:
    """Start a restore and stage all its parts."""
    state = administrator.call(backup_calls.start_restore(backups.manifest_of(location)))
    for index in range(state.parts):
        part = location.read(f"part-{index:05d}", 1 << 22)
        administrator.call(backup_calls.stage_restore_part(state.restore_id, index, part))


def killed_while_it_works(pool: RunningPool, location: Location, phase: str, *, kill_all: bool) -> bool:
    """Kill partition 0, which runs the restore, or all partitions, between two batches of a phase.

    It is paused as soon as another partition sees the phase, and killed if the phase has not ended by then.

    Returns:
        Whether it was killed. If not, the restore has come to its end.
    """
    wanted = backup_pb2.RestorePhase.Value(f"RESTORE_PHASE_{phase}")
    over = backup_pb2.RESTORE_PHASE_DONE
    ended: list[object] = []
    with (
        pool.client("administrator") as client,
        pool.client("administrator") as other,
    ):
        stage(client, location)

        def restore() -> None:
            try:
                ended.append(backups.restore(client, location, quiet).phase)
            except MHSMError as error:
                ended.append(error)

        def now() -> backup_pb2.Restore:
            return other.call(backup_calls.get_restore(), 1)

        thread = threading.Thread(target=restore)
        thread.start()
        deadline = time.monotonic() + 60
        while now().phase not in {wanted, over} and time.monotonic() < deadline:
            pass  # each poll is an RPC
        assert pool.send_signal(0, "partition", signal.SIGSTOP)
        seen = now()  # current state, returned once the paused partition's lease expires
        landed = seen.phase == wanted and seen.records_left > 0
        if landed and kill_all:
            pool.kill_everything()
        else:
            assert pool.send_signal(0, "partition", signal.SIGKILL if landed else signal.SIGCONT)
        thread.join(90)
        assert not thread.is_alive()
    # A caller that is waiting when the pool becomes locked gets an error.
    assert ended == [over] or (landed and kill_all and isinstance(ended[0], MHSMError))
    return landed


def test_a_single_key_is_restored(filled: RunningPool, tmp_path: Path) -> None:
    """Selective restore of a purged key, and a single key's own backup; neither overwrites (G8)."""
    take(filled, tmp_path / "backup")
    location = open_location(str(tmp_path / "backup"))
    with filled.client() as user, filled.client("administrator") as administrator:
        versions = list(user.list_key_versions("keys/ec-0"))
        single = user.backup_key("keys/ec-0")
        for restore in (
            lambda: backups.restore_key(administrator, location, "keys/EC-0", quiet),
            lambda: user.restore_key(single),
        ):
            with pytest.raises(KeyExists):
                restore()
            user.delete_key("keys/ec-0")
            with pytest.raises(KeyExists):
                restore()
            user.purge_deleted_key("keys/ec-0")
            assert restore().name == versions[-1].name
            assert list(user.list_key_versions("keys/ec-0")) == versions
            for version in versions:
                user.verify(version.name, "ES256", DIGEST, user.sign(version.name, "ES256", DIGEST))
        with pytest.raises(InvalidField):
            backups.restore_key(administrator, location, "keys/never", quiet)
        with pytest.raises(KeyNotFound):
            user.backup_key("keys/never")
        for bad in (single[:-1], single.replace(b"mhsm-key-backup/1", b"mhsm-key-backup/2"), b"{}", b""):
            with pytest.raises(BackupRefused):
                user.restore_key(bad)
        with pytest.raises(BackupRefused):  # a manifest of the other kind
            administrator.call(backup_calls.check_restore(single))


@pytest.mark.full
def test_a_backup_of_another_domain_is_refused(
    filled: RunningPool, make_api_pool, officers: list[TestOfficer], tmp_path: Path
) -> None:
    """G3, G4: another pool with the very same officers cannot open it."""
    take(filled, tmp_path / "backup")
    with filled.client() as user:
        single = user.backup_key("keys/wrap")
    other = make_api_pool()
    other.activate(officers, 2)
    with other.client("administrator") as administrator, other.client() as user:
        with pytest.raises(BackupRefused):
            backups.restore(administrator, open_location(str(tmp_path / "backup")), quiet)
        with pytest.raises(BackupRefused):
            user.restore_key(single)
        assert contents(user) == {}
    other.down()


def test_a_backup_holds_no_plaintext(filled: RunningPool, tmp_path: Path) -> None:
    """G3: the administrator's backup contains neither key material nor key names."""
    known = os.urandom(32)
    with filled.client() as user:
        user.import_key("known-by-name", key_bytes=known)
    take(filled, tmp_path / "backup")
    taken = b"".join(path.read_bytes() for path in sorted((tmp_path / "backup").iterdir()))
    for needle in (known, known.hex().encode(), b"known-by-name", b"ec-0"):
        assert needle not in taken
    with filled.client() as user:
        single = user.backup_key("keys/known-by-name")
    for needle in (known, known.hex().encode(), b"known-by-name"):
        assert needle not in single


@pytest.mark.full
def test_an_interrupted_backup_is_resumable_but_not_restorable(filled: RunningPool, tmp_path: Path) -> None:
    """G8: a backup without a manifest is invalid; a retry completes it; nothing is overwritten."""
    location = open_location(str(tmp_path / "backup"))

    class Interrupted(Exception):
        pass

    def interrupt(what: str, done: int, total: int) -> None:
        raise Interrupted

    with filled.client("administrator") as administrator:
        with pytest.raises(Interrupted):
            backups.take(administrator, location, interrupt)
        with pytest.raises(InvalidField):
            backups.restore(administrator, location, quiet)
        taken = backups.take(administrator, location, quiet)
        assert taken.keys == 8
        with pytest.raises(KeyExists):
            backups.take(administrator, location, quiet)
        assert administrator.call(backup_calls.check_restore(backups.manifest_of(location))).keys == 8


@pytest.mark.full
def test_a_backup_stays_incomplete_if_its_partition_is_killed(filled: RunningPool, tmp_path: Path) -> None:
    """G8: the location is reported incomplete and never mixed with another snapshot.

    A backup to a new location works immediately, even from the same partition.
    """
    at = ("--data-dir", str(filled.directory))
    location = str(tmp_path / "backup")

    def kill(what: str, done: int, total: int) -> None:
        victim = filled.send_signal(0, "partition", signal.SIGKILL)
        assert victim is not None
        filled.await_states(["SERVING"] * 3)

    with (
        filled.client("administrator") as administrator,
        pytest.raises(RestoreState, match="cannot be completed"),
    ):
        backups.take(administrator, open_location(location), kill)
    before = {path.name: path.read_bytes() for path in (tmp_path / "backup").iterdir()}
    assert sorted(before) == ["part-00000", "started.json"]
    again = mhsm("backup", "create", "--output", location, *at, check=False)
    assert again.returncode == 1
    assert "delete it and take a new backup in another location" in again.stderr
    assert "started but not finished" in mhsm("backup", "check", "--from", location, *at, check=False).stderr
    assert {path.name: path.read_bytes() for path in (tmp_path / "backup").iterdir()} == before
    mhsm("backup", "create", "--output", f"{location}-2", *at)
    assert "objects can be restored" in mhsm("backup", "check", "--from", f"{location}-2", *at).stdout


@pytest.mark.full
def test_a_backup_does_not_resume_with_a_part_of_another_snapshot(
    filled: RunningPool, tmp_path: Path
) -> None:
    """G8: covers an unnoticed restart of the partition, and a modified backup location."""
    location = open_location(str(tmp_path / "backup"))

    def interrupt(what: str, done: int, total: int) -> None:
        raise KeyboardInterrupt

    with filled.client("administrator") as administrator:
        with pytest.raises(KeyboardInterrupt):
            backups.take(administrator, location, interrupt)
        part = tmp_path / "backup" / "part-00000"
        good = part.read_bytes()
        part.write_bytes(good[:-1])
        with pytest.raises(RestoreState, match="cannot be completed"):
            backups.take(administrator, location, quiet)
        assert "manifest.json" not in location.names()
        part.write_bytes(good)
        assert backups.take(administrator, location, quiet).keys == 8


INTERRUPTED_WHILE_STAGING = """
import signal
from hsm_pool.cli.main import main
from hsm_pool.client.builders import backup_calls

signal.signal(signal.SIGINT, signal.default_int_handler)
backup_calls.stage_restore_part = lambda *_, **__: signal.raise_signal(signal.SIGINT)
main()
"""


def interrupt_a_restore(location: Path, at: tuple[str, str]) -> None:
    """Interrupt a restore; check that each command reports it, and the remedy."""
    arguments = ("backup", "restore", "--yes", "--from", str(location), *at)
    command = subprocess.run(
        [sys.executable, "-c", INTERRUPTED_WHILE_STAGING, *arguments],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    stderr = command.stderr
    assert command.returncode == 130, stderr
    assert "last known phase is staging" in stderr
    assert f"next: mhsm backup restore --from {location}" in stderr
    for shown in (
        stderr,
        mhsm("key", "create", "another", "--type", "EC", *at, check=False).stderr,
        mhsm("status", *at, check=False).stderr,
        mhsm("backup", "status", *at).stderr,
    ):
        assert "next: mhsm backup cancel" in shown
    assert "a restore is in progress" in mhsm("status", *at, check=False).stdout
    mhsm("backup", "cancel", *at)


@pytest.mark.full
def test_the_backup_commands(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer], tmp_path: Path
) -> None:
    """The commands of backup.md and their exit codes, on a pool that was never restored."""
    new = make_pool(attended=True)
    new.activate(officers, 2)
    with new.client() as user:
        fill(user, 5)
    at = ("--data-dir", str(new.directory))
    location = str(tmp_path / "backup")
    assert '"keys": 8' in mhsm("backup", "create", "--output", location, *at, "--json").stdout
    assert mhsm("backup", "create", "--output", location, *at, check=False).returncode == 1
    assert "8 objects can be restored" in mhsm("backup", "check", "--from", location, *at).stdout
    mhsm("key", "backup", "wrap", "--output", str(tmp_path / "wrap.backup"), *at)
    mhsm("key", "delete", "wrap", *at)
    mhsm("key", "purge", "wrap", "--yes", *at)
    mhsm("key", "restore", "--file", str(tmp_path / "wrap.backup"), *at)
    assert "there was no restore" in mhsm("backup", "status", *at).stdout
    assert mhsm("backup", "cancel", *at, check=False).returncode == 1
    assert "8 objects are restored" in mhsm("backup", "restore", "--yes", "--from", location, *at).stdout
    assert "done" in mhsm("backup", "status", *at).stdout
    interrupt_a_restore(Path(location), at)
    mhsm("key", "purge", "gone", "--yes", *at)
    assert mhsm("backup", "restore-key", "gone", "--from", location, *at).returncode == 0
    assert "gone" in mhsm("key", "show", "gone", *at).stdout, "it was deleted when the backup was taken"
    missing = mhsm("backup", "check", "--from", str(tmp_path / "nowhere"), *at, check=False)
    assert missing.returncode == 1
    assert "Traceback" not in missing.stderr
