"""G5: Landlock is reported as active only if it restricts the whole process.

The kernel is simulated, because a real restriction of the test process could not be removed.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from fabric_controller import landlock
from fabric_controller.landlock import LandlockUnavailable

ABI = 6


class Kernel:
    def __init__(self):
        self.threads = 1
        self.failing_call = None
        self.is_restricted = False

    def syscall(self, number, first, *_):
        call = "version" if first is None else {444: "create", 445: "add_rule", 446: "restrict"}[number]
        if call == self.failing_call:
            return -1
        if call == "create":
            return os.open(os.devnull, os.O_RDONLY)
        self.is_restricted |= call == "restrict"
        return ABI if call == "version" else 0

    def prctl(self, *_):
        return -1 if self.failing_call == "prctl" else 0

    def restrict(self, disabled_hardening=""):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("MHSM_DISABLE_HARDENING", disabled_hardening)
            patch.setattr(landlock, "_libc", self)
            patch.setattr(Path, "iterdir", lambda _: range(self.threads))
            return landlock.restrict(connect_ports=[7301])


@pytest.mark.parametrize("call", ["create", "add_rule", "prctl", "restrict"])
def test_a_failed_system_call_is_reported(call):
    kernel = Kernel()
    kernel.failing_call = call
    with pytest.raises(LandlockUnavailable):
        kernel.restrict()
    assert not kernel.is_restricted


def test_landlock_can_be_disabled():
    kernel = Kernel()
    with pytest.raises(LandlockUnavailable):
        kernel.restrict("separate-users,landlock")
    assert not kernel.is_restricted
    assert kernel.restrict("separate-users") == ABI
    assert kernel.is_restricted


def test_a_second_thread_is_fatal_only_if_the_kernel_has_landlock():
    """The thread would stay unrestricted. QEMU's user-mode emulator has such a thread, but no Landlock."""
    kernel = Kernel()
    kernel.threads = 2
    with pytest.raises(RuntimeError):
        kernel.restrict()
    kernel.failing_call = "version"
    with pytest.raises(LandlockUnavailable):
        kernel.restrict()


def test_only_paths_on_a_docker_desktop_bind_mount_are_unsupported(tmp_path, monkeypatch):
    mounts = tmp_path / "mounts"
    mounts.write_text("a / ext4 rw\nb /my\\040data fakeowner rw\nc /my\\040data/volume ext4 rw\n")
    monkeypatch.setattr(landlock, "_MOUNTS", mounts)
    landlock.check_file_systems([Path("/other"), Path("/my data/volume/fabric")])
    with pytest.raises(LandlockUnavailable):
        landlock.check_file_systems([Path("/my data/fabric")])
