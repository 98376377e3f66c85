"""G5 on pools that were created without a repository: releases, bad images, a canary, and copies."""

from __future__ import annotations

import hmac
import json
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import grpc
import pytest

from fabric_controller.cli import cli
from mhsm.crypto.v1 import crypto_pb2, crypto_pb2_grpc
from tests.support.fabric_access import Fabric, history, mhsm_fabric
from tests.support.firmware import edited_sources, release, versions
from tests.support.running_pool import mhsm
from tests.support.stock_grpc import published_channel

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(900)]

KEY = bytes(range(32))
DIGEST = bytes(range(32, 64))
OPERATIONS = "hsm_pool/partition/crypto/operations.py"
WRONG_RESULT = (OPERATIONS, "code.update(message)", "code.update(message[::-1])")
EXCEPTION = (OPERATIONS, "key.private.sign(digest, ecdsa)", "key.private.sign(digest, misspelt)")
HANG = (OPERATIONS, "code.update(message)", "__import__('time').sleep(600)")
LATE_CRASH = (
    "hsm_pool/partition/__main__.py",
    "    received = signal.sigwait(",
    "    threading.Timer(6, os._exit, [3]).start()\n    received = signal.sigwait(",
)


@pytest.fixture(scope="module")
def pool(make_pool):
    """Attended, so that each restarted partition must get the keys from a peer. It stays on version 0."""
    pool = make_pool(options=("--activate",))
    with pool.client() as client:
        client.import_key("mac", key_bytes=KEY)
    return pool


@contextmanager
def stock_client_under_load(pool):
    """Fail if a call fails or returns a wrong result."""
    stop = threading.Event()
    request = crypto_pb2.SignRequest(name="keys/mac", algorithm="HS256", digests=[DIGEST])

    def sign():
        results = []
        with published_channel(pool) as channel:
            while not stop.wait(0.02):
                try:
                    results += crypto_pb2_grpc.CryptoServiceStub(channel).Sign(request, timeout=30).signatures
                except grpc.RpcError as error:
                    results.append(error.code())
        return results

    with ThreadPoolExecutor(1) as threads:
        results = threads.submit(sign)
        try:
            yield
        finally:
            stop.set()
    assert set(results.result()) == {hmac.digest(KEY, DIGEST, "sha256")}


@pytest.mark.sampled(count=2)
@pytest.mark.parametrize(
    ("change", "reason", "report"),
    [
        pytest.param(WRONG_RESULT, "failed its self-test", "HS256: the result is not", id="wrong-result"),
        pytest.param(
            EXCEPTION, "failed its self-test", "ES256: NameError", id="exception", marks=pytest.mark.full
        ),
        pytest.param(
            HANG, "did not finish in time", "HS256: the test did not", id="hang", marks=pytest.mark.full
        ),
        pytest.param(LATE_CRASH, "crashed or hung", None, id="late-crash", marks=pytest.mark.full),
    ],
)
def test_a_bad_image_stops_at_the_first_partition(pool, tmp_path, change, reason, report):
    version = release(pool.directory, "--sources", str(edited_sources(tmp_path, *change)))
    earlier = len(history(pool))
    with stock_client_under_load(pool):
        patch = mhsm("fabric", "patch", str(version), "--data-dir", str(pool.directory), check=False)
    assert patch.returncode == 1, patch.stderr
    assert reason in patch.stderr
    assert reason in json.loads(mhsm_fabric(pool, "status", "--json").stdout)["work"]["reason"]
    if report:
        assert (pool.directory / "nodes/0/firmware/self-test.txt").read_text().startswith(report)
    assert {entry["partition"] for entry in history(pool)[earlier:] if entry["kind"] == "command"} == {0}
    pool.await_states(["SERVING"] * 3)
    assert versions(pool.directory) == [0, 0, 0]


@pytest.mark.full
def test_a_canary_returns_only_to_the_firmware_of_the_others(pool):
    first = release(pool.directory)
    second = release(pool.directory)
    with stock_client_under_load(pool):
        for version in (first, second):
            patch = mhsm_fabric(pool, "patch", str(version), "--partition", "1")
            assert patch.returncode == 0, patch.stderr
        assert versions(pool.directory) == [0, second, 0]
        with closing(Fabric(pool)) as hostile:
            for verb in ("StageFirmware", "ActivateFirmware"):
                assert hostile.send(verb, 1, version=first) == "PERMISSION_DENIED"
            assert hostile.send("ActivateFirmware", 1, version=0) == "FAILED_PRECONDITION", (
                "it is not drained"
            )
        rollback = mhsm_fabric(pool, "rollback")
    assert rollback.returncode == 0, rollback.stderr
    assert versions(pool.directory) == [0, 0, 0]
    assert "all partitions run the same firmware" in mhsm_fabric(pool, "rollback").stderr


@pytest.mark.full
@pytest.mark.parametrize("command", cli.commands)
def test_no_command_acts_on_the_pool_from_a_copy_of_its_directory(pool, tmp_path, command):
    """The copy has no connection file, like one that was taken while the pool was stopped."""
    copy = tmp_path / "copy"
    ignored = shutil.ignore_patterns("connection.json", "store", "images", "*.new", "*.sock")
    shutil.copytree(pool.directory, copy, symlinks=True, ignore=ignored)
    arguments = ["1"] if command in {"drain", "restart", "patch", "replace"} else []
    words = [sys.executable, "-m", "fabric_controller", command, *arguments, "--data-dir", copy]
    refused = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    assert (refused.returncode, "it is a copy of" in refused.stderr) == (5, True)
    assert pool.states() == ["SERVING"] * 3


@pytest.mark.full
def test_the_owner_adds_a_repository_and_cannot_patch_to_an_earlier_release(make_pool, officers, tmp_path):
    pool = make_pool(attended=False, options=("--testing",))
    pool.activate(officers, 2)
    at = ("--data-dir", str(pool.directory))
    steps = json.loads(mhsm("firmware", "release", "--json", *at, check=False).stderr)["error"]["next"]
    for step in steps:
        mhsm(*step.split()[1:], cwd=tmp_path)
    mhsm("fabric", "patch", "1", "--partition", "0", *at)
    older = edited_sources(tmp_path, "hsm_pool/__init__.py", '__version__ = "', '__version__ = "0.')
    version = release(pool.directory, "--sources", str(older), "--keys", str(tmp_path / "keys"))
    assert mhsm("fabric", "patch", str(version), *at, check=False).returncode == 1
    assert versions(pool.directory) == [1, 0, 0]
