"""G3: bind mounts expose only the needed paths in a private directory, and change nothing outside."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.node.process_control.bind_mounts import PathNotReachable, expose_paths
from tests.support.kernel import needs_mounts

_PASSING = """
import json, os, pathlib, sys
from hsm_pool.node.process_control.bind_mounts import expose_paths
directory, passage = pathlib.Path(sys.argv[1]), sys.argv[2] == "yes"
if passage:
    expose_paths([directory / "closed" / "deep" / "needed", directory / "closed" / "file"])
os.setgroups([])
os.setgid(20001)
os.setuid(20001)
reached = []
for name in ("deep/needed/content", "file", "deep/needed/own", "other", "deep"):
    path = directory / "closed" / name
    try:
        list(path.iterdir()) if path.is_dir() else path.read_text()
        reached.append(name)
    except OSError:
        pass
print(json.dumps(reached))
"""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Return a directory with a private subdirectory that holds the needed paths and other files."""
    needed = tmp_path / "closed" / "deep" / "needed"
    needed.mkdir(parents=True)
    for file, mode in (
        (needed / "content", 0o644),
        (needed / "own", 0o600),
        (tmp_path / "closed" / "file", 0o644),
        (tmp_path / "closed" / "other", 0o644),
    ):
        file.write_text("content")
        file.chmod(mode)
    (tmp_path / "closed" / "deep").chmod(0o700)
    (tmp_path / "closed").chmod(0o700)
    return tmp_path


@needs_mounts
@pytest.mark.parametrize("bind_mounts", ["yes", "no"])
def test_only_the_needed_paths_are_reachable(directory: Path, bind_mounts: str) -> None:
    """Control: without the bind mounts, nothing is reachable."""
    completed = subprocess.run(
        [sys.executable, "-c", _PASSING, str(directory), bind_mounts],
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )
    assert completed.returncode == 0, completed.stderr
    expected = ["deep/needed/content", "file"] if bind_mounts == "yes" else []
    assert json.loads(completed.stdout) == expected
    # The mounts are not visible in this process.
    assert (directory / "closed" / "other").read_text() == "content"
    assert (directory / "closed").stat().st_mode & 0o777 == 0o700


_REPLACING = """
import pathlib, subprocess, sys
from hsm_pool.node.process_control.bind_mounts import expose_paths, refresh_mounts
needed, new, renew = pathlib.Path(sys.argv[1]), pathlib.Path(sys.argv[2]), sys.argv[3] == "yes"
outside = subprocess.Popen(["sh", "-c", 'read line; rm -r "$1"; mv "$2" "$1"', "sh", needed, new],
    stdin=subprocess.PIPE)
refresh_mounts()  # there is none yet
expose_paths([needed])
outside.communicate(b"now\\n")
for _ in range(2):
    if renew:
        refresh_mounts()
as_other = {"user": 20001, "group": 20001, "extra_groups": []}
reading = subprocess.run(["cat", needed / "content"], capture_output=True, text=True, **as_other)
print(reading.stdout)
print(subprocess.run(["cat", needed.parents[1] / "other"], capture_output=True, **as_other).returncode)
"""


@needs_mounts
@pytest.mark.parametrize("renew", ["yes", "no"])
def test_renewed_bind_mounts_expose_a_replaced_directory(directory: Path, renew: str) -> None:
    """As when Python is reinstalled. Control: without renewal, nothing is found there any more."""
    new = directory / "new"
    new.mkdir()
    (new / "content").write_text("new")
    needed = directory / "closed" / "deep" / "needed"
    completed = subprocess.run(
        [sys.executable, "-c", _REPLACING, str(needed), str(new), renew],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert completed.returncode == 0, completed.stderr
    assert completed.stdout.split() == (["new", "1"] if renew == "yes" else ["1"])


def test_a_path_private_by_its_own_mode_is_not_exposed(tmp_path: Path) -> None:
    """A key that only root can read stays private, and the error names it."""
    for closed in (tmp_path / "key", tmp_path / "directory"):
        if closed.name == "key":
            closed.write_text("key")
            closed.chmod(0o600)
        else:
            closed.mkdir(mode=0o700)
        with pytest.raises(PathNotReachable, match=str(closed)):
            expose_paths([closed])
