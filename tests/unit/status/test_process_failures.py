"""The reason for a crash is found in the output of Python and of Go."""

from __future__ import annotations

import pytest

from hsm_pool.status.process_failures import last_error

INFO = '{"level":"info","msg":"starting"}\n'
PANIC = '{"level":"panic","msg":"failed to recover","error":"no snapshot file"}\n'
STACK = "\ngoroutine 1 [running]:\nmain.main()\n\tgo.etcd.io/etcd/main.go:28 +0x17\n"
LOGS = {
    "failed to recover: no snapshot file": f"{PANIC}panic: failed to recover\n\tpanic: nil pointer\n{STACK}",
    "panic: invalid page": f"{INFO}panic: invalid page\n{STACK}",
    "panic: unrelated": f"{PANIC}panic: unrelated\n{STACK}",
    "fatal error: out of memory": f"fatal error: out of memory\n{STACK * 2000}",
    "SIGILL: illegal instruction": f"SIGILL: illegal instruction\nPC=0x1\n{STACK}rax 0x0\n",
    "": f"fatal error: too far back\n{STACK * 10_000}",
    "KeyError: 1": f'{INFO}Traceback (most recent call last):\n  File "a.py", line 1\nKeyError: 1\n',
}


@pytest.mark.parametrize("reason", LOGS)
def test_the_reason_is_reported_instead_of_a_stack_frame(tmp_path, reason):
    log = tmp_path / "process.log"
    log.write_text(LOGS[reason])
    assert last_error(log) == reason
