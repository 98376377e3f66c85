"""Loss of a whole disk: what the status reports about the partition, and how it is recovered."""

from __future__ import annotations

import json
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.errors import Cause
from mhsm.keys.v1 import keys_pb2
from tests.support.fabric_access import drain_now, replace_now
from tests.support.running_pool import RunningPool, logs, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.full]

LOST = 2


def empty(directory: Path) -> None:
    """Delete the contents of a directory."""
    for entry in directory.iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()


def row_of(pool: RunningPool, index: int) -> dict[str, Any]:
    """Return a partition's row in `mhsm status`."""
    output = mhsm("status", "--json", "--data-dir", str(pool.directory), check=False).stdout
    found: dict[str, Any] = json.loads(output)["partitions"][index]
    return found


def await_output(pool: RunningPool, *lines: str) -> str:
    """Return the output of `mhsm status` once it contains these lines; a lease may briefly expire."""

    def attempt() -> str | None:
        shown = mhsm("status", "--data-dir", str(pool.directory), check=False)
        output = shown.stdout + shown.stderr
        return output if shown.returncode == 0 and all(line in output for line in lines) else None

    return until(attempt, 60, f"a status that says {lines}")


def test_status_suggests_replacing_a_lost_disk_and_shows_an_unfinished_replacement(
    pool: RunningPool,
) -> None:
    """G5: two others serve, so no officer is needed; a started replacement is shown until it finishes."""
    next_line = f"next: mhsm-fabric replace {LOST} --yes --data-dir {pool.directory}\n"
    pool.send_signal(LOST, "partition", signal.SIGKILL)
    pool.await_states(["SERVING"] * 3)  # its second start, so an empty disk's first start is older
    node = Path(pool.connection.partitions[LOST].data_directory)
    with pool.paused(LOST, "partition", "store_member"):  # keeps the files from changing
        empty(node / "partition")
        empty(node / "store")
        mhsm("kill", str(LOST), "--what", "node", "--data-dir", str(pool.directory))
    pool.await_states(["SERVING", "SERVING", "LOCKED"])
    until(lambda: row_of(pool, LOST)["cause"] == Cause.DISK_IS_EMPTY.name, 30, "the reason is known")
    output = await_output(pool, next_line, f"partition {LOST}: the data of its store member is lost")
    assert "quorum" not in output.replace("\nquorum: ", "")  # that line only describes the pool

    # Its agent does not start the new one yet: the replacement is half done.
    pool.send_signal(LOST, "node_agent", signal.SIGSTOP)
    try:
        replace_now(pool, LOST, "--yes", "--no-wait")
        until(lambda: row_of(pool, LOST)["half_replaced"], 30, "the others know of the admission")
        await_output(pool, f"partition {LOST}: its replacement was started and has not finished\n", next_line)
    finally:
        pool.send_signal(LOST, "node_agent", signal.SIGCONT)
    pool.await_states(["SERVING"] * 3, seconds=120)
    assert not row_of(pool, LOST)["half_replaced"]


def test_a_store_member_that_lost_its_disk_does_not_vote(pool: RunningPool) -> None:
    """G1: it has lost what it acknowledged, and together with a lagging member it would undo that.

    It was replaced before, so it once joined a running cluster. Only one of the three disks is lost.
    """
    lagging, other = sorted({0, 1, 2} - {LOST})
    pool.await_states(["SERVING"] * 3)
    drain_now(pool, LOST)
    replace_now(pool, LOST, "--yes")
    pool.await_states(["SERVING"] * 3, seconds=120)
    with pool.client() as client:
        with pool.paused(lagging, "store_member"):
            names = [
                client.create_key(f"kept-{n}", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256).name
                for n in range(3)
            ]
            with pool.paused(other, "store_member"):
                with pool.paused(LOST, "store_member"):  # keeps the files from changing
                    shutil.rmtree(Path(pool.connection.partitions[LOST].data_directory) / "store")
                    until(lambda: row_of(pool, LOST)["store_disk_lost"], 30, "a report before etcd exits")
                    mhsm("kill", str(LOST), "--what", "store", "--data-dir", str(pool.directory))
                until(lambda: not row_of(pool, LOST)["process_ids"]["store_member"], 30, "the member's exit")
                pool.send_signal(lagging, "store_member", signal.SIGCONT)
                # These two would form a majority. The next agent also refuses to start the member.
                pool.send_signal(LOST, "node_agent", signal.SIGKILL)
                until(lambda: times_kept_out(pool) >= 2, 30, "a new agent says it")
                assert row_of(pool, LOST)["process_ids"]["store_member"] is None
        for name in names:
            assert until(lambda n=name: client.get_key(n.split("@")[0]), 60, "it is there")  # type: ignore[misc]
    pool.await_states(["SERVING"] * 3)  # includes the killed agent's partition, via the other members
    await_output(pool, f"next: mhsm-fabric drain {LOST}", f"next: mhsm-fabric replace {LOST}")
    drain_now(pool, LOST)
    replace_now(pool, LOST, "--yes")
    pool.await_states(["SERVING"] * 3, seconds=120)
    assert not row_of(pool, LOST)["store_disk_lost"]


def test_an_unlock_at_a_lost_disk_fails_and_names_another_partition(
    make_pool: Callable[..., RunningPool], tmp_path: Path
) -> None:
    """G1, G4: the shares are valid but the partition may not serve, so no unlock is reported."""
    pool = make_pool(attended=True)
    of_pool, domain, attempt = ("--data-dir", str(pool.directory)), tmp_path / "domain", tmp_path / "attempt"
    try:
        mhsm("officers", "create", "--output-dir", str(tmp_path / "officers"))
        certificates = [tmp_path / "officers" / f"officer-{number}.crt" for number in (1, 2, 3)]

        def submit(certificate: Path, *, check: bool = True) -> subprocess.CompletedProcess[str]:
            files = ("--security-domain", str(domain), "--officer-key", str(certificate.with_suffix(".key")))
            shared = ("--attempt", str(attempt), "--yes", *files, *of_pool)
            return mhsm("security-domain", "submit-share", "--yes", *shared, check=check)

        given = [argument for path in certificates for argument in ("--officer", str(path))]
        files = ("--output", str(domain), "--attempt-output", str(attempt))
        mhsm("security-domain", "download", "--required", "2", *files, *given, *of_pool)
        for certificate in certificates:
            submit(certificate)
        pool.await_states(["SERVING"] * 3)
        pool.down()
        for part in ("partition", "store"):
            empty(pool.directory / "nodes" / "0" / part)
        mhsm("up", *of_pool, check=False)
        advice = "mhsm security-domain init-recovery --partition 1 --output "
        until(lambda: advice in mhsm("status", *of_pool, check=False).stderr, 60, "the status names another")
        with Pool(pool.connection, "administrator") as client:
            assert client.choose_partition() == 1

        attempt.unlink()
        mhsm("security-domain", "init-recovery", "--partition", "0", "--output", str(attempt), *of_pool)
        submit(certificates[0])
        last = submit(certificates[1], check=False)
        assert (last.returncode, last.stdout) == (3, ""), last
        assert "partition 0 may not serve" in last.stderr
        assert advice in last.stderr

        # Losing a second disk loses the pool: this is reported at once, and no replacement is suggested.
        pool.down()
        for part in ("partition", "store"):
            empty(pool.directory / "nodes" / "1" / part)
        up = mhsm("up", *of_pool, check=False)
        assert up.returncode == 5, up
        for output in (up.stderr, mhsm("status", *of_pool, check=False).stdout):
            assert "the disks of partitions 0, 1 are lost, so the pool cannot be repaired" in output
    finally:
        pool.down()


def test_up_reports_a_partition_that_cannot_serve_after_an_unlock(
    make_pool: Callable[..., RunningPool],
) -> None:
    pool = make_pool(attended=True)
    of_pool = ("--data-dir", str(pool.directory))
    try:
        mhsm("up", "--activate", *of_pool)
        pool.down()
        for part in ("partition", "store", "audit", "logs"):
            shutil.rmtree(pool.directory / "nodes" / "1" / part)
        states = json.loads(mhsm("up", "--activate", "--json", *of_pool).stdout)["states"]
        assert states == ["SERVING", "QUARANTINED", "SERVING"]
    finally:
        pool.down()


def test_a_running_pool_needs_only_the_identity_files_of_a_lost_node(
    pool: RunningPool, tmp_path: Path
) -> None:
    """Follows DISK_LOST in docs/guides/operating/trouble.md."""
    pool.await_states(["SERVING"] * 3)
    node = Path(pool.connection.partitions[LOST].data_directory)
    identity = ("pki", "platform", "owner", "node.json", "partition.json")
    subprocess.run(["cp", "-a", *identity, str(tmp_path)], cwd=node, check=True)
    with pool.paused(LOST, "node_agent", "partition", "store_member"):  # keeps the files from changing
        shutil.rmtree(node)
        mhsm("kill", str(LOST), "--what", "agent", "--data-dir", str(pool.directory))
    until(lambda: pool.connection.partitions[LOST].failures["node_agent"] >= 2, 30, "a failed restart")
    node.mkdir()
    subprocess.run(["cp", "-a", *identity, str(node)], cwd=tmp_path, check=True)
    replace_now(pool, LOST, "--yes")
    pool.await_states(["SERVING"] * 3, seconds=120)


def times_kept_out(pool: RunningPool) -> int:
    """Return how many agents have logged that the member does not start."""
    log_text = logs(Path(pool.connection.partitions[LOST].log_directory), "node-agent")
    return sum(log.count("it does not start without its data") for log in log_text)


def test_a_partition_whose_port_is_in_use_reports_it_in_one_line(pool: RunningPool) -> None:
    """Ports are chosen when the pool is created; another process may bind one while a partition is down."""
    pool.await_states(["SERVING"] * 3)
    entry = pool.connection.partitions[LOST]
    host, _, port = entry.peer_endpoint.rpartition(":")
    pool.send_signal(LOST, "node_agent", signal.SIGSTOP)
    pool.send_signal(LOST, "partition", signal.SIGKILL)
    with socket.socket() as blocker:
        blocker.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        until(lambda: bound(blocker, host, int(port)), 30, "the port is free")
        blocker.listen()
        pool.send_signal(LOST, "node_agent", signal.SIGCONT)
        until(lambda: row_of(pool, LOST)["failures"]["partition"] >= 3, 60, "it does not stay up")
        line = f"partition {LOST}: its process does not stay up: ended "
        await_output(pool, line, f"nodes/{LOST}/logs/partition.log")
        log_text = logs(Path(entry.log_directory), "partition")
        assert [
            text for text in log_text if f'"endpoint": "{entry.peer_endpoint}"' in text and "is taken" in text
        ]
        assert not [text for text in log_text if "Traceback" in text]
    pool.await_states(["SERVING"] * 3, seconds=120)


def bound(blocker: socket.socket, host: str, port: int) -> bool:
    """Return whether the address could be bound."""
    try:
        blocker.bind((host, port))
    except OSError:
        return False
    return True
