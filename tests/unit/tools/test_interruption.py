"""Ctrl-C, SIGTERM and a closed terminal stop a command cleanly: once, and after any critical section."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.security_domain.begin_ceremony_commands import report_interruption

_PROGRAM = """
import signal, sys
from hsm_pool.tools.harness.interruption import defer_signals, interruptible
number = signal.Signals[sys.argv[1]]
with interruptible():
    try:
        with defer_signals():
            signal.raise_signal(number)
            print("whole")
        print("went on")
    except KeyboardInterrupt:
        signal.raise_signal(number)
        print("ended what was started")
"""


_START = """
import os, signal, sys
signal.signal(signal.Signals[sys.argv[2]], signal.Handlers[sys.argv[3]])
os.execv(sys.executable, [sys.executable, "-c", *sys.argv[1:3]])
"""
"""Sets the signal disposition that the program inherits.

Setting it between fork and exec in the test process would make gRPC complain.
"""


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP"])
@pytest.mark.parametrize("ignored", [False, True])
def test_the_first_signal_interrupts_and_further_ones_do_not(name: str, ignored: bool) -> None:
    action = signal.SIG_IGN if ignored else signal.SIG_DFL
    completed = subprocess.run(
        [sys.executable, "-c", _START, _PROGRAM, name, action.name],
        capture_output=True,
        text=True,
        check=False,
    )
    assert completed.stderr == ""
    # Under nohup, a closed terminal does not stop the command.
    assert completed.stdout.splitlines() == ["whole", "went on" if ignored else "ended what was started"]
    assert completed.returncode == 0


def test_a_signal_during_a_finalizer_is_not_lost() -> None:
    program = """
import signal, time
from hsm_pool.tools.harness.interruption import interruptible
class Call:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)
with interruptible():
    try:
        Call()
        time.sleep(30)
    except KeyboardInterrupt:
        print("interrupted")
"""
    completed = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert (completed.stdout, completed.stderr) == ("interrupted\n", "")


def test_an_interrupted_start_of_a_ceremony_explains_how_to_cancel() -> None:
    """The partition may have started it, and would reject another one until it expires."""
    with pytest.raises(Failure) as raised, report_interruption(2, "or repeat it"):
        signal.raise_signal(signal.SIGTERM)
    assert "a ceremony may be in progress at partition 2" in raised.value.message
    assert "mhsm security-domain cancel --partition 2\nor repeat it" in raised.value.next_steps
    assert (raised.value.exit_code, raised.value.definite) == (130, False)


def test_an_interruption_during_an_import_keeps_the_exit_code(tmp_path) -> None:
    program = """
import signal, sys
from hsm_pool.tools.harness.interruption import interruptible
try:
    with interruptible():
        exec("signal.raise_signal(signal.SIGTERM)")
except KeyboardInterrupt:
    sys.exit(130)
"""
    (tmp_path / "program.py").write_text(program)
    assert subprocess.run([sys.executable, "-m", "program"], cwd=tmp_path, check=False).returncode == 130
