"""Processes are signalled and awaited on a Python that was built without the newer system calls."""

from __future__ import annotations

import os
import re
import select
import signal
import subprocess
import sys

import pytest

from hsm_pool.node.process_control import pidfd
from tests.support.kernel import needs_seccomp
from tests.support.layouts import refusing
from tests.support.running_pool import ROOT

_MISSING_IN_CONDA_FORGE = re.compile(
    r"\b(os\.(pidfd_open|P_PIDFD|memfd_create|copy_file_range|MFD_\w+|RWF_\w+)|signal\.pidfd_send_signal"
    r"|fcntl\.F_\w*SEAL\w*)\b(?=[(,) ]|$)",
    re.MULTILINE,
)


def test_a_process_is_signalled_and_its_exit_is_seen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)
    with subprocess.Popen([sys.executable, "-S", "-c", "input()"], stdin=subprocess.PIPE) as child:
        descriptor = pidfd.open_process(child.pid)
        try:
            assert not os.get_inheritable(descriptor)
            assert not select.select([descriptor], [], [], 0)[0]
            pidfd.send_signal(descriptor, signal.SIGKILL)
            assert select.select([descriptor], [], [], 60)[0]
            assert child.wait() == -signal.SIGKILL
            with pytest.raises(ProcessLookupError):
                pidfd.send_signal(descriptor, signal.SIGKILL)
        finally:
            os.close(descriptor)


def test_an_impossible_process_id_is_not_truncated_to_a_real_one() -> None:
    with pytest.raises(ProcessLookupError):
        pidfd.open_process(2**31 - 1)
    with pytest.raises(OverflowError):
        pidfd.open_process(2**32 + os.getpid())


def test_no_source_file_uses_what_conda_forge_lacks() -> None:
    folders = ("hsm_pool", "fabric_controller", "security_domain", "benchmarks", "tests")
    found = [
        f"{file.relative_to(ROOT)}: {match[0]}"
        for folder in folders
        for file in (ROOT / folder).rglob("*.py")
        if file.name != "pidfd.py"
        for match in _MISSING_IN_CONDA_FORGE.finditer(file.read_text())
    ]
    assert not found


@needs_seccomp
@pytest.mark.parametrize(("error", "call"), [("ENOSYS", "pidfd_open"), ("EPERM", "pidfd_send_signal")])
def test_only_the_expected_process_is_signalled_without_pidfd(error: str, call: str) -> None:
    program = """
import signal, subprocess
from hsm_pool.node.process_control.pidfd import signal_if
child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
assert not signal_if(child.pid, signal.SIGKILL, lambda: False)
assert signal_if(child.pid, signal.SIGTERM, lambda: True)
assert child.wait() == -signal.SIGTERM
assert not signal_if(child.pid, 0, lambda: True)
assert not signal_if(0, 0, lambda: True)
"""
    subprocess.run([*refusing(error, call), sys.executable, "-c", program], check=True, timeout=60)
