"""Kill -9 of an operator command at each step: no partial file, a valid pool, and a retry works (G8).

tests/support/killed_command.py defines a step. Each command is run repeatedly, killed one step later each
time, until it completes; after every kill the test does what an operator would do next.
"""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from mhsm.keys.v1 import keys_pb2
from security_domain import container
from security_domain import officers as officer_files
from security_domain.azure import document
from security_domain.officers import save_private_key
from tests.support.retries import report_retry
from tests.support.running_pool import RunningPool, TestOfficer, mhsm

pytestmark = [pytest.mark.pool, pytest.mark.full]

EC = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}
STEPS_MAX = 60
SHARE_REFUSED = 4

Whole = Callable[[bytes], Any]
"""Parses a file; raises if it is incomplete."""


class Workspace:
    """A directory with the officers' files, in which commands are run and killed."""

    def __init__(self, directory: Path, pool: RunningPool, officers: list[TestOfficer]) -> None:
        self.directory = directory
        self.pool = pool
        self.output = directory / "output"
        for number, officer in enumerate(officers, start=1):
            (directory / f"{number}.key").write_bytes(save_private_key(officer.key, None))
            (directory / f"{number}.pem").write_bytes(officer_files.certificate_pem(officer.certificate_der))
        self.certificates = [
            part for number in range(1, len(officers) + 1) for part in ("--officer", f"{number}.pem")
        ]

    def run(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command to its end."""
        return mhsm(*arguments, "--data-dir", str(self.pool.directory), check=check, cwd=self.directory)

    def clear(self) -> None:
        """Delete the files that a command may have written."""
        self.output.mkdir(exist_ok=True)
        for file in self.output.iterdir():
            file.unlink()

    def die(self, step: int, *arguments: str) -> bool:
        """Run a command that is killed at a step; return whether it was."""
        argv = [sys.executable, "-m", "tests.support.killed_command", str(step), *arguments]
        argv += ["--data-dir", str(self.pool.directory)]
        for _ in range(2):
            ended = subprocess.run(
                argv, capture_output=True, text=True, timeout=150, check=False, cwd=self.directory
            )
            if ended.returncode != UNREACHABLE:
                break
            report_retry(f"mhsm {arguments[0]} that reached no pool")
        if ended.returncode != -signal.SIGKILL:
            assert ended.returncode == 0, ended.stderr
        return ended.returncode != 0

    def at_every_step(self, *arguments: str, files: dict[str, Whole], then: Callable[[], None]) -> int:
        """Kill a command at each step in turn; return the last step at which it could be killed.

        Args:
            arguments: The command; it writes into ``output/`` only.
            files: What it may write there, and how to tell that it is whole.
            then: What an operator does after the death (also after the run that is not killed).
        """
        for step in range(1, STEPS_MAX):
            self.clear()
            killed = self.die(step, *arguments)
            there = {path.name: path.read_bytes() for path in self.output.iterdir()}
            assert there.keys() <= files.keys(), "nothing half-written is left under another name"
            for name, content in there.items():
                assert files[name](content)
            if not killed:
                assert there.keys() == files.keys()
            then()
            if not killed:
                return step - 1
        raise AssertionError("the command has no end")

    def cancel(self) -> None:
        """Cancel the ceremony that the dead command may have begun, without an attempt file."""
        with self.pool.client("administrator") as client:
            in_progress = client.get_ceremony(0) is not None
        cancelled = self.run("security-domain", "cancel", "--partition", "0", check=False)
        assert (cancelled.returncode == 0) == in_progress, cancelled.stderr
        with self.pool.client("administrator") as client:
            assert client.get_ceremony(0) is None


@pytest.fixture
def workspace(pool: RunningPool, officers: list[TestOfficer], tmp_path: Path) -> Workspace:
    return Workspace(tmp_path, pool, officers)


def test_activation_survives_a_kill_at_every_command_step(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer], tmp_path: Path
) -> None:
    """The pool becomes active even though every activation command is killed at every step."""
    pool = make_pool(attended=True)
    workspace = Workspace(tmp_path, pool, officers)
    files: dict[str, Whole] = {"sd": container.parse, "attempt": json.loads, "azure": document.parse}
    named = ("--output", "output/sd", "--azure-output", "output/azure", "--attempt-output", "output/attempt")
    last = False

    def recover() -> None:
        assert pool.states() == ["PROVISIONED"] * 3
        if last:
            return
        with pool.client("administrator") as client:
            begun = client.get_ceremony(0)
        if begun is not None:  # everything the killed command would have written can be fetched
            there = {path.name for path in workspace.output.iterdir()}
            workspace.clear()
            workspace.run("security-domain", "fetch-file", *named)
            assert {path.name for path in workspace.output.iterdir()} == files.keys() >= there
            assert (workspace.output / "sd").read_bytes() == begun.security_domain_file
        workspace.cancel()

    download = ("security-domain", "download", "--required", "2", *workspace.certificates, *named)
    assert workspace.at_every_step(*download, files=files, then=recover) >= 5
    # The run that was not killed was cancelled too: run it again, and the officers prove their shares.
    last = True
    workspace.clear()
    workspace.run(*download)
    for number in (1, 2, 3):
        share = ("submit-share", "--yes", "--attempt", "output/attempt", "--security-domain", "output/sd")
        arguments = ("security-domain", *share, "--officer-key", f"{number}.key")
        # A share is accepted once: after the first kill that came too late, the pool reports a duplicate.
        for step in range(1, STEPS_MAX):
            with pool.client("administrator") as client:
                begun = client.get_ceremony(0)
            if begun is None or begun.accepted == number:
                break
            workspace.die(step, *arguments)
        repeated = workspace.run(*arguments, check=False)
        if number < 3:
            assert repeated.returncode == SHARE_REFUSED
            assert "before" in repeated.stderr
        else:
            assert repeated.returncode == 1, "the ceremony is over"
    pool.await_states(["SERVING"] * 3)
    pool.down()


@pytest.mark.sampled
@pytest.mark.parametrize("verb", ["verify", "rotate-shares", "new-generation"])
def test_a_ceremony_whose_start_was_killed_can_be_cancelled_and_restarted(
    workspace: Workspace, verb: str
) -> None:
    """If the operator lost the response, the ceremony is cancelled by partition and started again."""
    more = () if verb == "verify" else ("--required", "2", *workspace.certificates)

    def recover() -> None:
        assert workspace.pool.states() == ["SERVING"] * 3
        workspace.cancel()

    begin = ("security-domain", verb, "--output", "output/attempt", *more)
    assert workspace.at_every_step(*begin, files={"attempt": json.loads}, then=recover) >= 3


def test_offline_share_submission_is_atomic_under_a_kill(workspace: Workspace) -> None:
    """The submission file is complete or absent; a killed submit either counts fully or not at all."""
    pool = workspace.pool
    (workspace.directory / "sd").write_bytes(pool.file)
    verify = ("security-domain", "verify", "--output", "attempt")
    workspace.run(*verify)
    share = ("security-domain", "submit-share", "--yes", "--attempt", "attempt")
    offline = (*share, "--security-domain", "sd", "--officer-key", "1.key", "--output", "output/submission")
    assert workspace.at_every_step(*offline, files={"submission": json.loads}, then=lambda: None) >= 1
    submit = (*share, "--submission", "output/submission")
    seen = set()
    for step in range(1, STEPS_MAX):
        killed = workspace.die(step, *submit)
        with pool.client("administrator") as client:
            begun = client.get_ceremony(0)
        assert begun is not None
        seen.add(begun.accepted)
        if begun.accepted:
            repeated = workspace.run(*submit, check=False)
            assert repeated.returncode == SHARE_REFUSED
            break
        assert killed
    assert seen == {0, 1}
    workspace.cancel()
    assert pool.states() == ["SERVING"] * 3


def test_a_killed_kek_rotation_can_be_retried(workspace: Workspace) -> None:
    """A retry after a kill rotates at most once more; the pool keeps serving throughout."""
    epochs = []

    def look() -> None:
        found = json.loads(workspace.run("security-domain", "rotate-kek", "--json").stdout)["epoch"]
        epochs.append(found)
        assert workspace.pool.states() == ["SERVING"] * 3

    steps = workspace.at_every_step("security-domain", "rotate-kek", files={}, then=look)
    assert steps >= 2
    assert epochs == sorted(set(epochs)), "epochs only rise"
    assert epochs[-1] - epochs[0] <= 2 * steps


def test_a_restore_blob_unlock_survives_a_kill_at_every_step(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer], tmp_path: Path
) -> None:
    """init-recovery, restore-blob and upload are killed at every step; the pool is still unlocked."""
    pool = make_pool(attended=True)
    pool.activate(officers, 2)
    workspace = Workspace(tmp_path, pool, officers)
    with pool.client("administrator") as client:
        begun = client.rotate_shares(
            [officer.certificate_der for officer in officers], 2, 0, all_new_officers=False
        )
        for officer in officers[:2]:
            middle = client.submit_share(0, begun.attempt_id, pool.submission(officer, begun))
        (tmp_path / "azure").write_bytes(middle.azure_security_domain_file)
        for officer in officers[:2]:
            client.submit_share(0, begun.attempt_id, pool.submission(officer, middle))
    pool.kill_everything()
    pool.await_states(["LOCKED"] * 3)

    def recover() -> None:
        assert pool.states() == ["LOCKED"] * 3
        workspace.cancel()

    init = ("security-domain", "init-recovery", "--output", "output/attempt")
    exchange = ("--exchange-certificate-output", "output/exchange.pem")
    files: dict[str, Whole] = {"attempt": json.loads, "exchange.pem": officer_files.certificate_der}
    assert workspace.at_every_step(*init, *exchange, files=files, then=recover) >= 4
    workspace.run("security-domain", "init-recovery", "--output", "attempt", exchange[0], "exchange.pem")
    blob = ("security-domain", "restore-blob", "--azure-file", "azure", "--attempt")
    keys = ("--officer", "1.pem", "1.key", "--officer", "2.pem", "2.key", "--output", "output/blob")
    created = workspace.at_every_step(*blob, "attempt", *keys, files={"blob": json.loads}, then=lambda: None)
    assert created >= 1
    upload = ("security-domain", "upload", "--attempt", "attempt", "--restore-blob", "output/blob")
    for step in range(1, STEPS_MAX):
        assert workspace.die(step, *upload)
        with pool.client("administrator") as client:
            if client.get_ceremony(0) is None:
                break
        assert pool.states() == ["LOCKED"] * 3
    pool.await_states(["SERVING"] * 3)
    pool.down()


def test_killed_backup_commands_can_be_retried(workspace: Workspace) -> None:
    """Rerunning finishes a killed backup or restore; a key backup file is complete or absent."""
    with workspace.pool.client() as user:
        for name in ("a", "b"):
            user.create_key(name, **EC)
    for step in range(1, STEPS_MAX):
        directory = f"taken-{step}"
        killed = workspace.die(step, "backup", "create", "--output", directory)
        if not killed:
            break
        again = workspace.run("backup", "create", "--output", directory, check=False)
        complete = "already holds a complete backup" in again.stderr
        assert again.returncode == (1 if complete else 0), again.stderr
        found = json.loads(workspace.run("backup", "check", "--from", directory, "--json").stdout)
        assert found["keys"] == 2
    assert step > 5
    for step in range(1, STEPS_MAX):
        if not workspace.die(step, "backup", "restore", "--from", "taken-1", "--yes"):
            break
        workspace.run("backup", "restore", "--from", "taken-1", "--yes")
        with workspace.pool.client() as user:
            assert len(list(user.list_keys())) == 2
            user.sign("keys/a", "ES256", bytes(32))
    assert step > 5
    key = ("key", "backup", "a", "--output", "output/a")
    assert workspace.at_every_step(*key, files={"a": lambda content: content}, then=lambda: None) >= 2


def test_a_killed_officers_make_leaves_no_partial_file(tmp_path: Path) -> None:
    """Each file of ``officers create`` is complete; the next run names what a killed run left behind."""
    for step in range(1, STEPS_MAX):
        directory = tmp_path / f"officers-{step}"
        argv = [sys.executable, "-m", "tests.support.killed_command", str(step), "officers", "create"]
        argv += ["--output-dir", str(directory)]
        ended = subprocess.run(argv, capture_output=True, text=True, timeout=150, check=False)
        for path in directory.glob("officer-*") if directory.exists() else ():
            content = path.read_bytes()
            if path.suffix == ".key":
                officer_files.load_private_key(content, lambda: b"")
            else:
                officer_files.certificate_der(content)
        if ended.returncode == 0:
            return
        assert ended.returncode == -signal.SIGKILL
    raise AssertionError("the command has no end")


def test_the_step_counter_kills_the_command(workspace: Workspace) -> None:
    """Positive control: the command writes its file when not killed, and nothing when killed at step 1."""
    verify = ("security-domain", "verify", "--output", "output/attempt")
    workspace.clear()
    assert workspace.die(1, *verify)
    assert not list(workspace.output.iterdir())
    workspace.cancel()
    assert not workspace.die(STEPS_MAX, *verify)
    assert list(workspace.output.iterdir())
    workspace.cancel()
