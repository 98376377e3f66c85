"""The hold of a signalled process lasts exactly as long as its pause."""

import signal
import subprocess
from types import SimpleNamespace

import pytest

from hsm_pool.common import held_faults
from hsm_pool.common.held_faults import Action, Hold
from hsm_pool.node.process_control import resumed_pauses
from hsm_pool.tools.chaos.faults import signalled
from tests.support.running_pool import until

OTHER = Hold("1", "pause-partition", Action.PAUSE, (0,), ("partition",))


@pytest.mark.parametrize("ending", [signal.SIGCONT, signal.SIGKILL])
def test_the_hold_ends_with_the_pause_and_others_stay(tmp_path, monkeypatch, ending):
    (tmp_path / held_faults.FILE).parent.mkdir()
    held_faults.write(tmp_path, [OTHER])
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        nodes = [SimpleNamespace(process_ids={"partition": each}) for each in (None, process.pid)]
        monkeypatch.setattr(resumed_pauses, "load_connection", lambda _: SimpleNamespace(partitions=nodes))
        pool = SimpleNamespace(directory=tmp_path, process_id=lambda *_: process.pid)
        try:
            process.send_signal(signal.SIGSTOP)
            signalled.begin_holds(pool, 1, ["partition"])
            resumed_pauses.forget(tmp_path)
            assert [hold.nodes for hold in held_faults.read(tmp_path)] == [(0,), (1,)]
        finally:
            process.send_signal(ending)
        until(lambda: not resumed_pauses.may_be_paused(process.pid), 30, "the pause ends")
        resumed_pauses.forget(tmp_path)
    assert held_faults.read(tmp_path) == [OTHER]
