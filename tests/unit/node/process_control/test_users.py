"""G3: which users a pool's processes run as, and when they are not separated."""

from __future__ import annotations

import os
import pwd
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.limits import FIRST_USER_ID
from hsm_pool.node.process_control import users
from hsm_pool.node.process_control.ownership import CAPABILITIES
from hsm_pool.node.process_control.users import NotSeparated, Users, separate
from tests.support.kernel import needs_root


def test_six_users_get_consecutive_ids() -> None:
    users = Users.beginning_at(FIRST_USER_ID)
    numbers = [getattr(users, name) for name in Users.__slots__]
    assert numbers == list(range(FIRST_USER_ID, FIRST_USER_ID + 6))
    assert users.node.partition == users.partition != users.node.node_agent


def test_only_the_agent_retains_capabilities() -> None:
    """Only those needed to start and stop its children; none to read files or trace processes."""
    users = Users.beginning_at(FIRST_USER_ID)
    assert users.agent_runs_as.capabilities == CAPABILITIES == ("chown", "kill", "setgid", "setuid")
    for other in (users.node.partition_runs_as, users.node.member_runs_as):
        assert other.capabilities == ()
        assert "-all" in other.options()


def test_users_are_not_separated_without_root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(NotSeparated, match="not root"):
        separate(tmp_path, FIRST_USER_ID, "", [])


@needs_root
def test_a_root_that_may_not_change_users_is_not_separated(tmp_path: Path) -> None:
    """As in many containers. Control: with the capability, the same root user gets further."""
    separating = (
        "import sys, pathlib; from hsm_pool.node.process_control import users;"
        "users._assign = lambda *_: None; users.expose_paths = lambda _: None;"
        f"users.separate(pathlib.Path(sys.argv[1]), {FIRST_USER_ID}, '', [])"
    )
    ended = {}
    for bounding in ("-setuid", "+setuid"):
        ended[bounding] = subprocess.run(
            ["setpriv", "--bounding-set", bounding, "--", sys.executable, "-c", separating, str(tmp_path)],
            capture_output=True,
            text=True,
            check=False,
            timeout=300,
        )
    assert (
        "NotSeparated: this environment does not allow root to start processes as another user"
        in ended["-setuid"].stderr
    )
    assert ended["+setuid"].returncode == 0, ended["+setuid"].stderr


@pytest.mark.parametrize("before", range(5))
def test_a_user_id_that_is_in_use_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: int
) -> None:
    """For any of the five IDs; file ownership is unchanged."""
    nobody = pwd.getpwnam("nobody")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(users, "_assign", lambda *_: pytest.fail("it was not refused"))
    with pytest.raises(NotSeparated, match=f"user id {nobody.pw_uid} already belongs to nobody"):
        separate(tmp_path, nobody.pw_uid - before, "", [])
