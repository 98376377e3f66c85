"""G5: what the fabric controller may do to a real pool, and what partitions reject."""

from __future__ import annotations

import hashlib
import json
import signal
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import grpc
import pytest

from hsm_pool import limits
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError, PartitionDrained
from hsm_pool.pkcs11.gcm import decrypt_with_iv, encrypt_with_iv
from mhsm.crypto.v1 import crypto_pb2
from mhsm.enclave.v1 import enclave_pb2
from mhsm.keys.v1 import keys_pb2
from tests.support.fabric_access import DRAINED, SERVING, Fabric, assert_no_details
from tests.support.running_pool import RunningPool, changes, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("access")]


@pytest.fixture
def fabric(pool: RunningPool):
    pool.await_states(["SERVING"] * 3)
    fabric = Fabric(pool)
    yield fabric

    def state(index: int) -> int | None:
        try:
            return fabric.state(index)
        except grpc.RpcError:  # a test may have exhausted the rate limit
            return None

    for index in range(3):
        if until(partial(state, index), 10, "a response") == DRAINED:
            fabric.resume(index)
    fabric.close()
    pool.await_states(["SERVING"] * 3)


def test_a_drained_partition_rejects_calls_and_the_pool_keeps_serving(
    pool: RunningPool, fabric: Fabric
) -> None:
    digest = hashlib.sha256(b"text").digest()
    with pool.client() as client:
        client.create_key("drain", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    fabric.drain_now(1)
    assert fabric.state(1) == DRAINED
    with pool.client(partition=1) as drained, pytest.raises(PartitionDrained):
        drained.sign("keys/drain", "ES256", digest)
    with pool.client() as client:
        for number in range(20):
            client.sign("keys/drain", "ES256", digest)
            client.create_key(f"drained-{number}", key_type=keys_pb2.KEY_TYPE_OCT, size_bits=128)
    assert fabric.drain(1) == "drained", "a retry changes nothing"
    assert fabric.drain(0) == "FAILED_PRECONDITION", "two partitions must keep serving"
    assert fabric.drain(2) == "FAILED_PRECONDITION"
    fabric.resume(1)
    until(lambda: fabric.state(1) == SERVING, 10, "partition 1 serves again")
    pool.await_states(["SERVING"] * 3)
    with pool.client(partition=1) as resumed:
        resumed.sign("keys/drain", "ES256", digest)


DATA_PLANE_CALLS: dict[str, Callable[[Pool], object]] = {
    "CreateKey": lambda c: c.create_key("new", key_type=keys_pb2.KEY_TYPE_OCT, size_bits=128),
    "ImportKey": lambda c: c.import_key("new", key_bytes=bytes(16)),
    "GetKey": lambda c: c.get_key("keys/calls"),
    "ListKeys": lambda c: list(c.list_keys()),
    "ListKeyVersions": lambda c: list(c.list_key_versions("keys/calls")),
    "UpdateKey": lambda c: c.update_key("keys/calls", tags={}),
    "DeleteKey": lambda c: c.delete_key("keys/calls"),
    "GetDeletedKey": lambda c: c.get_deleted_key("keys/calls"),
    "ListDeletedKeys": lambda c: list(c.list_deleted_keys()),
    "RecoverDeletedKey": lambda c: c.recover_deleted_key("keys/calls"),
    "PurgeDeletedKey": lambda c: c.purge_deleted_key("keys/calls"),
    "RotateKey": lambda c: c.rotate_key("keys/calls"),
    "GetKeyRotationPolicy": lambda c: c.get_key_rotation_policy("keys/calls"),
    "UpdateKeyRotationPolicy": lambda c: c.update_key_rotation_policy("keys/calls", expiry_time="P90D"),
    "Sign": lambda c: c.sign("keys/calls", "ES256", bytes(32)),
    "Verify": lambda c: c.verify_batch("keys/calls", "ES256", [(bytes(32), bytes(64))]),
    "Encrypt": lambda c: c.encrypt("keys/calls", "A256GCM", b""),
    "EncryptWithIv": lambda c: encrypt_with_iv(c, "keys/calls", "A256GCM", crypto_pb2.Plaintext()),
    "Decrypt": lambda c: c.decrypt_batch("keys/calls", "A256GCM", []),
    "DecryptWithIv": lambda c: decrypt_with_iv(c, "keys/calls", "A256GCM", crypto_pb2.Ciphertext()),
    "WrapKey": lambda c: c.wrap_key("keys/calls", "A256KW", bytes(16)),
    "UnwrapKey": lambda c: c.unwrap_key("keys/calls", "A256KW", bytes(24)),
    "SecureWrapKey": lambda c: c.secure_wrap_key("keys/calls", "A256KW"),
    "SecureUnwrapKey": lambda c: c.secure_unwrap_key("keys/calls", "A256KW", bytes(40), "x"),
    "GetRandomBytes": lambda c: c.random_bytes(1),
    "ReleaseKey": lambda c: c.release_key("keys/calls", "x"),
    "GetKeyAttestation": lambda c: c.get_key_attestation("keys/calls"),
    "BackupKey": lambda c: c.backup_key("keys/calls"),
    "RestoreKey": lambda c: c.restore_key(b"{}"),
}


def test_a_drained_partition_refuses_every_call_of_the_data_plane(pool: RunningPool, fabric: Fabric) -> None:
    """G5: each call fails with PARTITION_DRAINED, and mutations have no effect."""
    with pool.client() as client:
        client.create_key("calls", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    described = [m.name for s in ("KeyService",) for m in keys_pb2.DESCRIPTOR.services_by_name[s].methods]
    described += [m.name for m in crypto_pb2.DESCRIPTOR.services_by_name["CryptoService"].methods]
    assert set(DATA_PLANE_CALLS) == set(described) - {"StreamOperations", "StreamCalls"}
    fabric.drain_now(2)
    before = changes(pool.status(0))
    with pool.client(partition=2) as drained:
        for name, call in DATA_PLANE_CALLS.items():
            with pytest.raises(MHSMError) as refused:
                call(drained)
            assert refused.value.reason == "PARTITION_DRAINED", name
        sign = crypto_pb2.SignRequest(name="keys/calls", algorithm="ES256", digests=[bytes(32)])
        requests = [crypto_pb2.StreamOperationsRequest(sign=sign)] * 2
        responses = list(drained.stream(requests, partition=2))
        assert ["PARTITION_DRAINED" in str(response.error) for response in responses] == [True, True]
    assert changes(pool.status(0)) == before


@pytest.mark.full
def test_clients_notice_no_error_while_partitions_are_drained_in_turn(
    pool: RunningPool, fabric: Fabric
) -> None:
    """G2, G5: a patch round over all partitions under load; every call succeeds."""
    with pool.client() as client:
        client.create_key("rolled", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    stop = threading.Event()
    failed: list[BaseException] = []
    done = [0, 0]

    def work(kind: int, call: Callable[[Pool], object]) -> None:
        with pool.client() as client:
            while not stop.is_set():
                try:
                    call(client)
                except BaseException as error:  # noqa: BLE001 - any error fails the test
                    failed.append(error)
                    return
                done[kind] += 1

    def sign(client: Pool) -> None:
        client.sign("keys/rolled", "ES256", bytes(32))

    def update(client: Pool) -> None:
        client.update_key("keys/rolled", tags={"n": uuid.uuid4().hex})

    workers = [threading.Thread(target=work, args=(0, sign)) for _ in range(2)]
    workers.append(threading.Thread(target=work, args=(1, update)))
    for worker in workers:
        worker.start()
    try:
        for index in range(3):
            fabric.drain_now(index)
            at = list(done)
            until(lambda at=at: done[0] > at[0] + 20 and done[1] > at[1] + 5, 30, "further progress")  # type: ignore[misc]
            fabric.resume(index)
            pool.await_states(["SERVING"] * 3)
    finally:
        stop.set()
        for worker in workers:
            worker.join()
    assert not failed


@pytest.mark.full
def test_a_drained_partition_stays_drained_when_it_is_killed(pool: RunningPool, fabric: Fabric) -> None:
    """G5: a drain is recorded on the chain, so a new incarnation knows it; no other can be drained."""
    fabric.drain_now(1)
    incarnation = pool.status(1).incarnation
    pool.send_signal(1, "partition", signal.SIGKILL)
    until(lambda: (s := pool.status(1)) is not None and s.incarnation > incarnation, 30, "the restart")
    pool.await_states(["SERVING", "DRAINED", "SERVING"])
    assert fabric.drain(0) == "FAILED_PRECONDITION"
    fabric.resume(1)
    pool.await_states(["SERVING"] * 3)


def winner(fabric: Fabric, indices: Sequence[int]) -> int:
    """Drain partitions simultaneously; return the one whose drain succeeded.

    No drain succeeds while another partition's lease has briefly expired; the race is then repeated.
    """

    def race() -> list[int]:
        barrier = threading.Barrier(len(indices))

        def drain(index: int) -> str:
            barrier.wait()
            return fabric.drain(index)

        with ThreadPoolExecutor(len(indices)) as threads:
            outcomes = dict(zip(indices, threads.map(drain, indices), strict=True))
        assert set(outcomes.values()) <= {"FAILED_PRECONDITION", "drained"}
        won = [index for index, outcome in outcomes.items() if outcome == "drained"]
        assert len(won) <= 1
        return won

    (won,) = until(race, 60, "one successful drain")
    return won


@pytest.mark.parametrize("at_once", [2, 3])
def test_exactly_one_of_several_simultaneous_drains_succeeds(
    pool: RunningPool, fabric: Fabric, at_once: int
) -> None:
    """G5: five rounds with one controller per drain; two partitions are never out of service at once."""
    for number in range(5):
        won = winner(fabric, [(number + index) % 3 for index in range(at_once)])
        assert [fabric.state(index) for index in range(3)].count(DRAINED) == 1
        fabric.resume(won)
        pool.await_states(["SERVING"] * 3)


@pytest.mark.guarantee("G5")
def test_a_drain_is_rejected_while_another_partition_is_unresponsive(
    pool: RunningPool, fabric: Fabric
) -> None:
    def serving_counts() -> list[int]:
        """Each partition has its own view, because it receives the renewals at its own time."""
        return [
            fabric.stubs[index].GetStatus(enclave_pb2.GetStatusRequest()).serving_count for index in (0, 1)
        ]

    until(lambda: serving_counts() == [3, 3], 15, "three partitions serve")
    with pool.paused(2, "partition"):
        until(lambda: serving_counts() == [2, 2], 15, "two left")
        assert fabric.drain(0) == "FAILED_PRECONDITION"
        assert fabric.drain(1) == "FAILED_PRECONDITION"
    pool.await_states(["SERVING"] * 3)


VERBS = ("Drain", "Resume", "Relinquish", "Restart")
SERVICE = "/mhsm.enclave.v1.EnclaveService"


def code_of(fabric: Fabric, method: str, data: bytes, **options: object) -> str:
    """Call a method with arbitrary bytes; return the status code, which must carry no details."""
    try:
        fabric.channels[0].unary_unary(method)(data, timeout=60, **options)
    except grpc.RpcError as error:
        assert_no_details(error)
        return str(error.code().name)
    return "OK"


def test_g5_requests_outside_the_contract_are_rejected(fabric: Fabric) -> None:
    """Unknown fields, garbage, out-of-range numbers and long messages get only a status code."""
    good = enclave_pb2.DrainRequest(**fabric.stamp()).SerializeToString()
    for verb in VERBS:
        for data in (
            good + b"\x7a\x04evil",
            good + b"\x78\x01",
            b"",
            b"\x08\x01",
            good * 20,
            b"\xff\xff\xff\xff",
            b"\x0a\x20x",
            b"\x08",
            enclave_pb2.DrainRequest(counter=2**60, expires_ms=2**60).SerializeToString(),
        ):
            assert code_of(fabric, f"{SERVICE}/{verb}", data) == "INVALID_ARGUMENT", (verb, data)
    assert code_of(fabric, f"{SERVICE}/GetStatus", b"\x0a\x04evil") == "INVALID_ARGUMENT"
    assert code_of(fabric, "/grpc.health.v1.Health/Check", b"") == "OK"
    assert code_of(fabric, "/grpc.health.v1.Health/Check", b"\x0a\x01x") == "INVALID_ARGUMENT"
    assert fabric.state(0) == SERVING


def test_g5_undeclared_metadata_is_rejected(fabric: Fabric) -> None:
    method = f"{SERVICE}/GetStatus"
    assert code_of(fabric, method, b"") == "OK"
    for key, value in (("x-note", "hello"), ("x-note-bin", b"\x00\x01"), ("authorization", "Bearer x")):
        assert code_of(fabric, method, b"", metadata=((key, value),)) == "INVALID_ARGUMENT"


def test_g5_calls_are_rate_limited(fabric: Fabric) -> None:
    method = f"{SERVICE}/GetStatus"
    codes: set[str] = set()
    deadline = time.monotonic() + 60

    def flood(_: int) -> None:
        # On a busy machine the call rate may stay below the limit for many seconds.
        while "RESOURCE_EXHAUSTED" not in codes and time.monotonic() < deadline:
            codes.add(code_of(fabric, method, b""))

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(flood, range(4)))
    # Let the token bucket refill. Polling it would use up the tokens.
    time.sleep(limits.ENCLAVE_CALLS_BURST / limits.ENCLAVE_CALLS_PER_SECOND)
    assert codes == {"OK", "RESOURCE_EXHAUSTED"}
    assert code_of(fabric, method, b"") == "OK"


def test_concurrent_status_calls_do_not_block_each_other(fabric: Fabric) -> None:
    """The controller and operator commands share one identity; on a busy machine their calls are slow."""
    proceed = threading.Event()

    def delayed_request() -> Iterator[bytes]:
        proceed.wait(60)
        yield b""

    call = fabric.channels[1].stream_unary(f"{SERVICE}/GetStatus")
    # With the call below and the controller's own two, this is the limit of concurrent request reads.
    status_calls = [call.future(delayed_request(), timeout=60) for _ in range(3)]
    try:
        assert fabric.state(1) == SERVING
    finally:
        proceed.set()
    for status_call in status_calls:
        assert status_call.result(60)


def test_g5_a_command_cannot_be_replayed_even_after_a_crash(pool: RunningPool, fabric: Fabric) -> None:
    """A used counter is rejected forever: immediately, and by the next incarnation."""

    def executed() -> dict[str, int] | None:
        """Drain partition 1 with a new stamp; return the stamp, or None while others have no lease."""
        stamp = fabric.stamp()
        return stamp if fabric.send("Drain", 1, **stamp) == "OK" else None

    drain = until(executed, 60, "partition 1 is drained")
    assert fabric.send("Resume", 1) == "OK"
    until(lambda: fabric.state(1) == SERVING, 10, "it serves again")
    assert fabric.send("Drain", 1, **drain) == "ABORTED"
    incarnation = fabric.status(1).incarnation
    pool.send_signal(1, "partition", signal.SIGKILL)
    until(lambda: (s := pool.status(1)) is not None and s.incarnation > incarnation, 30, "the restart")
    pool.await_states(["SERVING"] * 3)
    assert fabric.send("Drain", 1, **drain) == "ABORTED"
    now_ms = time.time_ns() // 1_000_000
    assert fabric.send("Drain", 1, counter=now_ms, expires_ms=now_ms - 1) == "ABORTED"
    assert fabric.send("Drain", 1, counter=now_ms, expires_ms=now_ms + 120_000) == "ABORTED"
    assert fabric.send("Drain", 1, counter=2**53 - 1, expires_ms=now_ms + 30_000) == "ABORTED"
    assert fabric.state(1) == SERVING


def test_g5_only_a_drained_partition_is_restarted(pool: RunningPool, fabric: Fabric) -> None:
    # Retry, because the error differs while this partition or another one has no lease.
    until(lambda: fabric.send("Restart", 1) == "FAILED_PRECONDITION", 60, "a rejection")
    fabric.drain_now(1)
    incarnation = fabric.status(1).incarnation

    def executed() -> bool:
        """Send Restart; return whether it took effect, since the restart may drop the response."""
        if fabric.send("Restart", 1) == "OK":
            return True
        return bool(
            until(lambda: pool.status(1), 60, "a response from partition 1").incarnation > incarnation
        )

    until(executed, 60, "it restarts")
    until(lambda: (s := pool.status(1)) is not None and s.incarnation > incarnation, 30, "the restart")
    pool.await_states(["SERVING", "DRAINED", "SERVING"])
    assert fabric.status(1).incarnation == incarnation + 1
    fabric.resume(1)
    pool.await_states(["SERVING"] * 3)


def holders(fabric: Fabric) -> list[int]:
    return [index for index in range(3) if fabric.status(index).housekeeper]


def test_the_housekeeping_role_moves_on_relinquish_and_on_drain(pool: RunningPool, fabric: Fabric) -> None:
    """One partition holds it; Relinquish moves it, a drain of the holder does so, too."""
    (first,) = until(lambda: len(found := holders(fabric)) == 1 and found, 10, "one holder")
    second, third = (first + 1) % 3, (first + 2) % 3

    def handed_over() -> bool:
        """Send Relinquish; a partition that had no lease held no role to hand over, so this is retried."""
        return fabric.send("Relinquish", first) == "OK" and holders(fabric) == [second]

    until(handed_over, 60, "the next one holds it")
    assert fabric.send("Relinquish", first) == "OK", "a no-op unless it holds the role"
    until(lambda: holders(fabric) == [second], 60, "it stays where it is")
    fabric.drain_now(second)
    until(lambda: holders(fabric) == [third], 10, "the role leaves the drained partition")
    fabric.resume(second)
    until(lambda: holders(fabric) == [second], 10, "the role returns to the resumed partition")


def test_the_controller_runs_and_its_command_drains(pool: RunningPool, fabric: Fabric) -> None:
    """The controller process maintains a status file; mhsm-fabric is its operator CLI."""
    directory = Path(pool.connection.fabric_controller["data_directory"])
    document = until(
        lambda: (directory / "status.json").exists() and json.loads((directory / "status.json").read_text()),
        15,
        "the controller's status file",
    )
    assert document

    def run(verb: str, partition: int) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "fabric_controller", verb, str(partition)]
        settings = ["--settings", str(directory / "fabric.json")]
        return subprocess.run([*command, *settings], capture_output=True, text=True, check=False)

    until(lambda: run("drain", 0).returncode == 0, 60, "partition 0 is drained, when both others have leases")
    assert fabric.state(0) == DRAINED
    # Retry if the command could not poll the partitions in time.
    until(lambda: run("drain", 1).returncode == 1, 60, "a second partition is refused")
    until(lambda: run("resume", 0).returncode == 0, 60, "partition 0 is resumed")
