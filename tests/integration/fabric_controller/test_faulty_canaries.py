"""G1, G5: a canary with a bug in its write path costs one partition at most, and no key."""

from __future__ import annotations

import contextlib
import re
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, utils

from mhsm.crypto.v1 import crypto_pb2, crypto_pb2_grpc
from mhsm.keys.v1 import keys_pb2, keys_pb2_grpc
from tests.support.fabric_access import mhsm_fabric
from tests.support.firmware import edited_sources, release, versions
from tests.support.running_pool import mhsm
from tests.support.stock_grpc import SECONDS, partition_channel, published_channel, reason

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]

SEALING = "hsm_pool/partition/store/sealing.py"
CODEC = "hsm_pool/partition/store/codec.py"
DIGEST = bytes(range(32))
ALL_SERVING = ["SERVING"] * 3
PAUSE_SECONDS = 0.1
"""Limits the load's rate, so that it stays below the pool's limit of keys."""


def create(channel, name):
    request = keys_pb2.CreateKeyRequest(
        key_id=name, key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256, request_id=str(uuid.uuid4())
    )
    return keys_pb2_grpc.KeyServiceStub(channel).CreateKey(request, timeout=SECONDS).key


def assert_signs(channel, key):
    request = crypto_pb2.SignRequest(name=key.name, algorithm="ES256", digests=[DIGEST])
    (raw,) = crypto_pb2_grpc.CryptoServiceStub(channel).Sign(request, timeout=SECONDS).signatures
    signature = utils.encode_dss_signature(int.from_bytes(raw[:32]), int.from_bytes(raw[32:]))
    public_key = serialization.load_der_public_key(key.public_key_der)
    public_key.verify(signature, DIGEST, ec.ECDSA(utils.Prehashed(hashes.SHA256())))


@contextlib.contextmanager
def under_load(pool, backup):
    """Create and use keys with a stock client, none of whose calls may fail. Then restore ``backup``.

    Yields a function that takes that backup.
    """
    at = ("--data-dir", str(pool.directory))
    stop = threading.Event()
    backed_up = []
    with published_channel(pool) as channel, ThreadPoolExecutor(1) as threads:
        keys = [create(channel, "earlier")]

        def run():
            while not stop.wait(PAUSE_SECONDS):
                keys.append(create(channel, f"key-{len(keys)}"))
                assert_signs(channel, keys[0])
                assert_signs(channel, keys[-1])

        def back_up():
            backed_up.extend(keys)
            assert "warning" not in mhsm("backup", "create", "--output", str(backup), *at).stderr

        load = threads.submit(run)
        try:
            yield back_up
        finally:
            stop.set()
        load.result()
        assert len(backed_up) > 3
        for key in keys:
            assert_signs(channel, key)
        mhsm("key", "delete", "earlier", *at)
        mhsm("backup", "restore", "--from", str(backup), "--yes", *at)
        for key in backed_up:
            assert_signs(channel, key)


def patch_canary(pool, *release_options):
    return mhsm_fabric(pool, "patch", str(release(pool.directory, *release_options)), "--partition", "2")


@pytest.mark.sampled
@pytest.mark.parametrize(
    "bug",
    [(SEALING, "_pad(body), binding)", "_pad(body), binding[1:])"), (CODEC, "int(payload.origin)", "99")],
    ids=["associated data", "enum value"],
)
def test_a_bug_in_every_write_fails_the_self_test(make_pool, tmp_path, bug):
    pool = make_pool(attended=False, options=("--activate", "--testing"))
    with under_load(pool, tmp_path / "backup") as back_up:
        halted = patch_canary(pool, "--sources", str(edited_sources(tmp_path, *bug)))
        assert halted.returncode == 1
        assert "failed its self-test" in halted.stderr
        assert pool.states()[:2] == ALL_SERVING[:2]
        back_up()
        assert "mhsm firmware release" in halted.stderr
        assert patch_canary(pool).returncode == 0
        pool.await_states(ALL_SERVING)
        assert versions(pool.directory) == [0, 0, 2]


def test_a_bug_for_one_key_name_fails_the_read_back(make_pool, tmp_path):
    pool = make_pool(attended=False, options=("--activate", "--testing"))
    at = ("--data-dir", str(pool.directory))
    bug = 'version_ids=() if record.object_id.name == "payroll" else record.version_ids'
    sources = edited_sources(tmp_path, CODEC, "version_ids=record.version_ids", bug)
    with under_load(pool, tmp_path / "backup") as back_up:
        assert patch_canary(pool, "--sources", str(sources)).returncode == 0
        with partition_channel(pool, 2) as canary, pytest.raises(grpc.RpcError) as rejected:
            create(canary, "payroll")
        assert reason(rejected.value) == "WRITE_NOT_VERIFIED"
        pool.await_states(["SERVING", "SERVING", "QUARANTINED"])
        assert "payroll" not in mhsm("key", "list", *at).stdout
        back_up()
        status = mhsm("status", *at, check=False)
        printed = " ".join((status.stdout + status.stderr).split())
        assert "tamper" not in printed
        remedy = re.search(r"run mhsm-fabric ([a-z ]+),", printed)[1]
        assert mhsm_fabric(pool, *remedy.split()).returncode == 0
        pool.await_states(ALL_SERVING)
        assert versions(pool.directory) == [0, 0, 0]
        with partition_channel(pool, 2) as returned:
            assert_signs(returned, create(returned, "payroll"))
