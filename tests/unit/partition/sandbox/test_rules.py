"""G3: the Landlock rules for each kernel version, and how they hold up when system files are replaced."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from hsm_pool.partition.firmware.update import FirmwareSource
from hsm_pool.partition.sandbox import landlock
from hsm_pool.partition.sandbox.confinement import programs_at
from tests.support.kernel import needs_landlock, needs_root, needs_seccomp
from tests.unit.partition.firmware.publisher import Publisher

NEWEST = 7
WHERE = {name: [Path("/", name)] for name in ("readable", "listable", "executable", "writable")}
_EXECUTE, _WRITE, _READ, _LIST = 1 << 0, 1 << 1, 1 << 2, 1 << 3
_MOVE_ELSEWHERE, _CUT, _DEVICES = 1 << 13, 1 << 14, 1 << 15
_BIND, _CONNECT = 1, 2


@pytest.mark.parametrize("abi", range(1, NEWEST + 1))
def test_rules_use_only_rights_that_the_kernel_supports(abi: int) -> None:
    """A kernel rejects rules with unknown access rights. The ABI versions are from landlock(7)."""
    rules = landlock.rules(abi, **WHERE, connect_ports=[5], bind_ports=[6])
    known = {
        right: since for right, since in ((_MOVE_ELSEWHERE, 2), (_CUT, 3), (_DEVICES, 5)) if abi >= since
    }
    assert rules.files == (1 << 13) - 1 | sum(known)
    assert dict(rules.paths) == {
        Path("/readable"): _READ | _LIST,
        Path("/listable"): _LIST,
        Path("/executable"): _EXECUTE | _READ | _LIST,
        Path("/writable"): rules.files,
    }
    assert rules.ports == (((5, _CONNECT), (6, _BIND)) if abi >= 4 else ())
    assert rules.tcp == (_CONNECT | _BIND if abi >= 4 else 0)
    assert rules.scoped == (3 if abi >= 6 else 0)


_FIRST_VERSION = """
import functools, os, sys
from pathlib import Path
from hsm_pool.partition.sandbox import landlock
from hsm_pool.partition.firmware.update import FirmwareSource
newest = landlock.rules
landlock.rules = lambda abi, **paths: newest(1, **paths)
repository, state, root = map(Path, sys.argv[1:])
(state / "below").mkdir()
(state / "file").touch()
content = root.read_bytes()
landlock.restrict(
    readable=[*landlock.python_directories("hsm_pool", "mhsm", "security_domain"), repository],
    writable=[state],
)
try:
    (state / "file").rename(state / "below" / "file")
    sys.exit("moved")
except OSError as error:
    assert type(error) is OSError, error  # EXDEV
print(FirmwareSource(repository, state, content).fetch(1)[1].decode())
"""


@pytest.mark.slow
@needs_landlock
def test_firmware_is_fetched_under_the_first_version_of_landlock(tmp_path: Path) -> None:
    """G5: that kernel forbids moving files between directories, so not even the TUF library may do it."""
    publisher = Publisher(tmp_path)
    publisher.publish(1, b"an image")
    publisher.state.mkdir()
    root = tmp_path / "root"
    root.write_bytes(publisher.root)
    completed = subprocess.run(
        [sys.executable, "-c", _FIRST_VERSION, str(publisher.directory), str(publisher.state), str(root)],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert (completed.returncode, completed.stdout) == (0, "an image\n"), completed.stderr
    # The stored state has the usual layout, so the state of a previously updated partition still works.
    assert FirmwareSource(publisher.directory, publisher.state, publisher.root).known().keys() == {1}


_AS_USER = """
import ctypes, os, sys
from hsm_pool.partition.sandbox import landlock
if sys.argv[1] == "capable":
    ctypes.CDLL(None).prctl(8, 1, 0, 0, 0)  # PR_SET_KEEPCAPS
if sys.argv[1] != "root":
    os.setgroups([])
    os.setresgid(20001, 20001, 20001)
    os.setresuid(20001, 20001, 20001)
print(*landlock.system_configuration())
"""


@needs_root
@pytest.mark.parametrize("who", ["ordinary", "capable", "root"])
def test_only_an_ordinary_user_is_given_the_whole_configuration(who: str) -> None:
    """File modes protect the secrets in /etc from an ordinary user, but not from a privileged one."""
    completed = subprocess.run(
        [sys.executable, "-c", _AS_USER, who], capture_output=True, text=True, check=True, timeout=60
    )
    given = completed.stdout.split()
    if who == "ordinary":
        assert [path for path in given if not path.startswith("/run/")] == ["/etc"]
    else:
        assert "/etc/resolv.conf" in given
        assert "/etc" not in given


@pytest.mark.parametrize(
    ("program", "expected"),
    [("usr/bin/program", "usr/bin"), ("link", "usr/bin"), ("home/program", "home/program")],
)
def test_program_in_a_bin_directory_allows_the_whole_directory(
    tmp_path: Path, program: str, expected: str
) -> None:
    """An upgrade replaces the file, so bin directories are allowed whole; elsewhere only the program is."""
    for directory in ("usr/bin", "home"):
        (tmp_path / directory).mkdir(parents=True)
        (tmp_path / directory / "program").touch()
    (tmp_path / "link").symlink_to(tmp_path / "usr/bin/program")
    assert programs_at(tmp_path / program) == tmp_path / expected


_WITHOUT_LANDLOCK = """
import threading
from hsm_pool.partition.sandbox import landlock, system_calls
system_calls.deny(["landlock_create_ruleset"])
threading.Thread(target=threading.Event().wait, daemon=True).start()
try:
    landlock.restrict()
except landlock.LandlockUnavailable:
    print("unavailable")
"""


@needs_seccomp
def test_a_second_thread_is_no_error_without_landlock() -> None:
    """QEMU's user-mode emulator adds a thread to every process, and does not implement Landlock."""
    output = subprocess.check_output([sys.executable, "-c", _WITHOUT_LANDLOCK], text=True, timeout=60)
    assert output == "unavailable\n"


_DOCKER_DESKTOP_MOUNTS = """\
overlay / overlay rw 0 0
/run/host_mark/Users /my\\040data fakeowner rw,fakeowner 0 0
/dev/vda1 /my\\040data/volume ext4 rw 0 0
"""
_ON_DOCKER_DESKTOP = """
import sys
from pathlib import Path
from hsm_pool.partition.sandbox import confinement, landlock
landlock._MOUNTS = Path(sys.argv[1])
try:
    landlock.restrict(writable=[Path(sys.argv[2])])
except landlock.LandlockUnavailable as error:
    assert "use a named volume" in str(error)
print(confinement.in_force())
"""


@needs_landlock
@pytest.mark.parametrize(
    ("directory", "confined"),
    [("/my data/pool", False), ("/my data/volume/pool", True), ("/my database", True)],
)
def test_landlock_is_skipped_only_for_a_path_on_a_docker_desktop_bind_mount(
    tmp_path: Path, directory: str, confined: bool
) -> None:
    (tmp_path / "mounts").write_text(_DOCKER_DESKTOP_MOUNTS)
    command = [sys.executable, "-c", _ON_DOCKER_DESKTOP, tmp_path / "mounts", directory]
    assert subprocess.check_output(command, text=True, timeout=60) == f"{confined}\n"


_WITHOUT_CACHE = """
from pathlib import Path
from hsm_pool.partition.sandbox import hardening, landlock, system_calls
landlock.restrict(
    readable=[*landlock.python_directories("hsm_pool", "mhsm", "security_domain"), Path("/proc")],
    executable=map(Path, ("/lib", "/lib64", "/usr/lib")),
)
hardening.filter_system_calls(system_calls.PARTITION)
print(hardening.Measure.SYSTEM_CALL_FILTER in hardening.in_force())
"""


@needs_landlock
@needs_seccomp
def test_a_filter_is_loaded_after_ldconfig_replaced_its_cache() -> None:
    """The new cache is inaccessible, as is ldconfig itself after an upgrade."""
    completed = subprocess.run(
        [sys.executable, "-c", _WITHOUT_CACHE],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
        env={**os.environ, "PATH": "/usr/bin:/bin"},
    )
    assert (completed.returncode, completed.stdout) == (0, "True\n"), completed.stderr
