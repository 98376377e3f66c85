"""G8: under a limit of 1,024 open files, a client that leaks gRPC channels does not lock out the others."""

from __future__ import annotations

import resource
import select
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from hsm_pool.client.pool import Pool
from tests.support.running_pool import ROOT, PoolAccess, logs, mhsm

pytestmark = [pytest.mark.pool(own=True), pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]

LIMITS = {"soft": "-Sn", "hard": "-n"}


@pytest.fixture
def limited_pool(tmp_path, limit):
    directory = tmp_path / "data"
    up = [sys.executable, "-m", "hsm_pool.cli", "up", "--activate", "--data-dir", str(directory)]
    try:
        subprocess.run(["sh", "-c", f'ulimit {LIMITS[limit]} 1024 && exec "$@"', "sh", *up], check=True)
        yield PoolAccess(directory)
    finally:
        mhsm("down", "--data-dir", str(directory), check=False)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("limit", "kind", "count"),
    [
        ("hard", "plain", 3_300),  # 1,100 for each partition, which exceeds its open files
        ("soft", "plain", 5_000),
        ("soft", "balanced", 5_000),
        ("hard", "balanced", 5_000),
    ],
)
def test_another_principal_is_served_beside_leaked_channels(limited_pool, limit, kind, count):
    if limit == "soft" and resource.getrlimit(resource.RLIMIT_NOFILE)[1] < 16_000:
        pytest.skip("requires a hard limit of 16,000 open files")
    directory = limited_pool.directory
    command = [
        "timeout",
        "240",
        sys.executable,
        "-m",
        "tests.support.leaking_client",
        str(directory),
        kind,
        str(count),
    ]
    with Pool(limited_pool.connection, "administrator", timeout_seconds=60) as connected:
        connected.create_vault("before")
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT, start_new_session=True
        ) as leaking:
            try:
                is_complete = False
                while not is_complete:
                    is_complete = bool(select.select([leaking.stdout], [], [], 3)[0])
                    connected.create_vault(f"v{uuid.uuid4().hex[:16]}")
                    with Pool(limited_pool.connection, "administrator", timeout_seconds=60) as new:
                        new.create_vault(f"v{uuid.uuid4().hex[:16]}")
                assert int(leaking.stdout.readline()) > 0
                assert leaking.poll() is None
            finally:
                leaking.terminate()
    for partition in limited_pool.connection.partitions:
        (log,) = logs(Path(partition.log_directory), "partition")
        assert "Too many open files" not in log
        is_named = any("may be leaking" in line and "client/application" in line for line in log.splitlines())
        assert is_named == ((limit, kind) != ("soft", "plain"))  # those fit within the raised limit
