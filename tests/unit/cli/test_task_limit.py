"""A failed start names the cgroup limit that caused it, wherever the kernel counts the denial."""

from __future__ import annotations

import subprocess
import sys

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.pool.up import task_limit


@pytest.mark.parametrize("controller", ["", "pids"])
@pytest.mark.parametrize(
    ("parent", "own", "counted_in", "message"),
    [
        ("max", "300", "parent/own", "allows 300 "),
        ("300", "max", "parent", "allows 300 "),
        ("300", "max", "parent/own", "allows 300 "),
        ("300", "900", "parent/own", "allows 300 "),
        ("max", "max", "parent/own", "a parent cgroup limits"),
        ("max", "300", "parent", "original error"),  # a sibling reached its own limit
    ],
)
def test_the_limit_is_named(tmp_path, monkeypatch, controller, parent, own, counted_in, message):
    for name, limit in (("parent", parent), ("parent/own", own)):
        cgroup = tmp_path / controller / name
        cgroup.mkdir(parents=True)
        (cgroup / "pids.max").write_text(limit)
        (cgroup / "pids.events").write_text("max 0")
    (tmp_path / "membership").write_text(f"0:{controller}:/parent/own\n")
    monkeypatch.setattr(task_limit, "_CGROUPS", tmp_path)
    monkeypatch.setattr(task_limit, "_MEMBERSHIP", tmp_path / "membership")

    @task_limit.explained()
    def start():
        (tmp_path / controller / counted_in / "pids.events").write_text("max 1")
        raise RuntimeError("original error")

    with pytest.raises((Failure, RuntimeError), match=message):
        start()


CALL_WITHOUT_NEW_THREADS = """
import grpc, os, pathlib, resource, socket
from hsm_pool.cli.pool.up import task_limit

task_limit._watched_cgroups = lambda: {pathlib.Path("/missing"): 300}
silent = socket.create_server(("127.0.0.1", 0))
import grpc._channel  # another user may be unable to read it
with task_limit.explained():
    if os.getuid() == 0:  # the limit does not apply to root
        os.setuid(65534)
    resource.setrlimit(resource.RLIMIT_NPROC, (0, 0))
    try:
        with grpc.insecure_channel(f"127.0.0.1:{silent.getsockname()[1]}") as channel:
            channel.unary_unary("/service/method")(b"", timeout=0.1, wait_for_ready=True)
    except grpc.RpcError as error:
        print(error.code().name)
"""


@pytest.mark.slow
def test_a_call_times_out_after_the_limit_was_reached():
    output = subprocess.check_output([sys.executable, "-c", CALL_WITHOUT_NEW_THREADS], text=True, timeout=30)
    assert output == "DEADLINE_EXCEEDED\n"
