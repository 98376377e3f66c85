"""The synchronous client works in the workers of real servers, also while a partition is paused."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from tests.selection import default_cases
from tests.support.python_servers import server_environment
from tests.support.running_pool import RunningPool, until

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.shared_pool("access"),
    pytest.mark.needs("python-servers"),
]

GUNICORN = "gunicorn workload --timeout 120 --no-control-socket --bind fd://{listener} --worker-class"
CELERY = "celery --app tasks worker --concurrency 2 --pool"
LOCUST = "locust --headless --only-summary"
COMMANDS = {
    "gunicorn-sync-preload": f"{GUNICORN} sync --preload",
    "gunicorn-gthread": f"{GUNICORN} gthread",
    "gunicorn-gevent": f"{GUNICORN} gevent",
    "gunicorn-gevent-preload": f"{GUNICORN} gevent --preload",
    "gunicorn-init_gevent": f"{GUNICORN} gevent",
    "celery-prefork": f"{CELERY} prefork",
    "celery-threads": f"{CELERY} threads",
    "celery-eventlet": f"{CELERY} eventlet",
    "celery-gevent": f"{CELERY} gevent",
    "celery-init_gevent": f"{CELERY} gevent",
    "locust": LOCUST,
    "locust-init_gevent": LOCUST,
}


@pytest.mark.sampled(count=5)
@pytest.mark.parametrize("name", default_cases(COMMANDS, "gunicorn-gevent"))
def test_a_worker_fails_over_and_applies_each_write_once(
    pool: RunningPool, tmp_path: Path, name: str
) -> None:
    key = f"server-{uuid.uuid4()}"
    log = tmp_path / "server.log"
    environment = server_environment(
        MHSM_DATA_DIR=str(pool.directory), KEY_NAME=key, INIT_GEVENT="1" if "init_gevent" in name else ""
    )
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as request,
        log.open("wb") as output,
    ):
        request.sendall(b"GET / HTTP/1.0\r\n\r\n")  # only gunicorn needs a request
        server = subprocess.Popen(
            [sys.executable, "-m", *COMMANDS[name].format(listener=listener.fileno()).split()],
            cwd=Path(__file__).with_name("python_servers"),
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        try:
            until(lambda: "workload passed" in log.read_text() or server.poll(), 90, log.read_text)
            server.terminate()
            assert server.wait(60) == 0, log.read_text()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()
            pool.send_signal(0, "partition", signal.SIGCONT)
    pool.await_states(["SERVING"] * 3)
    with pool.client() as client:
        assert len(list(client.list_key_versions(key))) == 4
