"""The reason for a crash is found in the output of Python and of Go."""

from __future__ import annotations

import pytest

from hsm_pool.status.process_failures import last_error

INFO = '{"level":"info","msg":"starting"}\n'
PANIC = '{"level":"panic","msg":"failed to recover","error":"no snapshot file"}\n'
STACK = "\ngoroutine 1 [running]:\nmain.main()\n\tgo.etcd.io/etcd/main.go:28 +0x17\n"
REMOVED = '{"level":"warn","msg":"server error","error":"the member has been permanently removed"}\n'
CONSEQUENCES = (
    '{"level":"warn","msg":"stopped publish because server is stopped","error":"server stopped"}\n'
    '{"level":"error","msg":"setting up serving from embedded etcd failed.","error":"Server closed"}\n'
)
PERMISSION_WARNINGS = {
    "3.4": '2027-01-05 14:05:38.935420 W | pkg/fileutil: check file permission: directory "store" exist\n',
    "3.5": '{"level":"warn","msg":"check file permission","error":"directory store exist"}\n',
}
LOGS = {
    "flag provided but not defined: -x": "flag provided but not defined: -x\nUsage:\n\n  etcd [flags]\n",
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


@pytest.mark.parametrize("version", PERMISSION_WARNINGS)
def test_the_error_with_which_etcd_stops_is_reported_and_never_a_harmless_warning(tmp_path, version):
    log = tmp_path / "store.log"
    log.write_text(PERMISSION_WARNINGS[version])
    assert last_error(log) == ""
    log.write_text(PERMISSION_WARNINGS[version] + REMOVED + CONSEQUENCES)
    assert last_error(log) == "server error: the member has been permanently removed"
