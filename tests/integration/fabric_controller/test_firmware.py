"""G5 on a real pool: rolling patches under load; unsigned, older and broken firmware is rejected."""

from __future__ import annotations

import contextlib
import hashlib
import json
import random
import shutil
import signal
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

import pytest

from hsm_pool.errors import MHSMError
from mhsm.keys.v1 import keys_pb2
from mhsm.record.v1 import record_pb2
from security_domain import container
from tests.support.fabric_access import Fabric, FloorWatcher, mhsm_fabric
from tests.support.firmware import edited_sources, versions
from tests.support.running_pool import ROOT, RunningPool, TestOfficer, logs, make_officers, mhsm, until
from tests.support.store_access import StoreAccess

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(900)]

DIGEST = bytes(32)
PAUSE_SECONDS = 0.03
"""Between a client's calls, so that the load leaves the CPU to the restarting partitions."""


@dataclass
class Publisher:
    """A firmware repository of this test run, and what is published in it."""

    directory: Path
    repository: Path = field(init=False)
    keys: Path = field(init=False)
    latest_version: int = 0

    def __post_init__(self) -> None:
        self.repository, self.keys = self.directory / "repository", self.directory / "keys"
        mhsm("firmware", "new-repository", "--output", str(self.repository), "--keys-output", str(self.keys))

    def publish(self, security_version: int = 2, change: tuple[str, str, str] | None = None) -> int:
        """Publish this tree and return its version. ``change`` (file name, old, new) edits one file."""
        version = self.latest_version = self.latest_version + 1
        sources = ROOT
        if change:
            sources = edited_sources(self.directory / str(version), *change)
        image = self.directory / f"{version}.zip"
        mhsm(
            "firmware", "build", "--version", str(version), "--security-version", str(security_version),
            "--sources", str(sources), "--output", str(image),
        )  # fmt: skip
        mhsm(
            "firmware", "publish", "--repository", str(self.repository), "--image", str(image),
            "--keys", str(self.keys),
        )  # fmt: skip
        return version


@pytest.fixture(scope="module")
def publisher(tmp_path_factory: pytest.TempPathFactory) -> Publisher:
    publisher = Publisher(tmp_path_factory.mktemp("firmware"))
    publisher.publish(security_version=1)
    return publisher


@pytest.fixture(scope="module")
def pool(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer], publisher: Publisher
) -> Iterator[RunningPool]:
    """An attended pool that gets its firmware from the repository. A testing pool confirms images sooner."""
    pool = make_pool(attended=True, options=("--testing", "--firmware-repository", str(publisher.repository)))
    pool.activate(officers, 2)
    with pool.client() as client:
        client.create_key("signer", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    yield pool
    pool.down()


class Load:
    """Clients that sign and write while something happens."""

    def __init__(self, pool: RunningPool) -> None:
        self._pool, self._stop = pool, threading.Event()
        self.done, self.failed, self.least_serving = 0, [], 3
        self._threads = [threading.Thread(target=work) for work in (self._sign, self._write)]

    def __enter__(self) -> Self:
        self._fabric = Fabric(self._pool)
        self._watcher = FloorWatcher(self._fabric)
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        self._watcher.close()
        self._fabric.close()
        self.least_serving = self._watcher.min_in_service

    def _repeat(self, call: Callable[[Any, int], object]) -> None:
        with self._pool.client() as client:
            number = 0
            while not self._stop.wait(PAUSE_SECONDS):
                number += 1
                try:
                    call(client, number)
                    self.done += 1
                except MHSMError as error:
                    self.failed.append(error.reason)

    def _sign(self) -> None:
        self._repeat(lambda client, _: client.sign("keys/signer", "ES256", DIGEST))

    def _write(self) -> None:
        self._repeat(lambda client, number: client.update_key("keys/signer", tags={"number": str(number)}))


class RollOut:
    """Patches the pool under load, and records the outcome."""

    def __init__(self, pool: RunningPool, version: int) -> None:
        self._before = versions(pool.directory)
        with Load(pool) as self._load:
            self._completed = mhsm_fabric(pool, "patch", str(version))
        self._after = versions(pool.directory)

    def check(self, *, old: int, new: int) -> None:
        load = self._load
        assert self._completed.returncode == 0, self._completed.stderr
        assert (self._before, self._after) == ([old] * 3, [new] * 3)
        assert (load.failed, load.done > 20, load.least_serving) == ([], True, 2)


@pytest.fixture(scope="module")
def first_roll_out(pool: RunningPool) -> RollOut:
    """The patch from the installed package to version 1."""
    return RollOut(pool, 1)


@pytest.fixture(scope="module")
def second_roll_out(pool: RunningPool, publisher: Publisher, first_roll_out: RollOut) -> RollOut:
    """The patch to version 2, which raises the security version to 2."""
    return RollOut(pool, publisher.publish())


@pytest.fixture
def patched(pool: RunningPool, second_roll_out: RollOut) -> RunningPool:
    """The pool at version 2 or later."""
    pool.await_states(["SERVING"] * 3)
    until(lambda: all(is_settled(pool, index) for index in range(3)), 60, "confirmed firmware on every node")
    return pool


@pytest.fixture
def current(patched: RunningPool) -> int:
    """The pool's firmware version when the test starts."""
    (version,) = set(versions(patched.directory))
    return version


def is_settled(pool: RunningPool, index: int) -> bool:
    """Whether a node has stopped writing active.json, which tests modify and compare.

    It must have confirmed its image, stored the floor and dropped version 1 as its rollback target.
    """
    directory = pool.directory / "nodes" / str(index) / "firmware"
    active = json.loads((directory / "active.json").read_bytes())
    return (directory / "floor").exists() and active["confirmed"] and active["previous"] != 1


@pytest.mark.full
def test_a_patch_under_load(first_roll_out: RollOut) -> None:
    """G5: no operation fails, and at most one partition is out of service at a time."""
    first_roll_out.check(old=0, new=1)


@pytest.mark.full
def test_a_patch_raises_the_security_version_permanently(
    patched: RunningPool, second_roll_out: RollOut, current: int
) -> None:
    """G5: the patch is audited and attested, and older or unknown versions are rejected."""
    second_roll_out.check(old=1, new=2)
    directory = str(patched.directory)
    shown = json.loads(mhsm("attest", "--json", "--data-dir", directory).stdout)
    activated = mhsm("audit", "query", "--operation", "ActivateFirmware", "--json", "--data-dir", directory)
    audited = [json.loads(line)["properties"] for line in activated.stdout.splitlines()]
    assert {
        (entry["partition"], entry["firmwareVersion"]) for entry in audited if entry["firmwareVersion"] <= 2
    } == {(partition, version) for partition in range(3) for version in (1, 2)}
    attested = [entry["claims"]["mhsm"] for entry in shown["partitions"]]
    signer = hashlib.sha256((patched.directory / "nodes/0/firmware/root.json").read_bytes()).hexdigest()
    assert [(claims["signer"], claims["security_version"]) for claims in attested] == [(signer, 2)] * 3
    assert mhsm_fabric(patched, "patch", str(current)).returncode == 0, "there is nothing to do"
    older = mhsm_fabric(patched, "patch", "1")
    assert (older.returncode, "firmware cannot be downgraded" in older.stderr) == (1, True)
    unknown = mhsm_fabric(patched, "patch", "99")
    assert (unknown.returncode, "refuses to STAGE version 99" in unknown.stderr) == (1, True)
    assert versions(patched.directory) == [current] * 3
    assert patched.states() == ["SERVING"] * 3


BAD_IMAGES = {
    "import-error": (
        "hsm_pool/partition/runtime/lifecycle.py",
        "_log = structlog.get_logger()",
        "raise RuntimeError('bad image')",
    ),
    "early-exit": (
        "hsm_pool/partition/store/follower.py",
        "        self._loaded.set()\n        self._renew_now.set()\n        _log",
        "        __import__('os')._exit(3)\n        _log",
    ),
}
"""One does not start at all; the other gets the pool's keys but exits before it serves."""


@pytest.mark.sampled
@pytest.mark.parametrize("fault", BAD_IMAGES)
@pytest.mark.full
def test_broken_firmware_is_rolled_back_and_the_roll_out_stops(
    patched: RunningPool, publisher: Publisher, current: int, fault: str
) -> None:
    """G5: at least two partitions always serve, and all three end on the previous version."""
    version = publisher.publish(change=BAD_IMAGES[fault])
    with Load(patched) as load:
        completed = mhsm_fabric(patched, "patch", str(version))
    assert completed.returncode == 1
    assert f"failed to start version {version} and rolled back to version {current}" in completed.stderr
    patched.await_states(["SERVING"] * 3)
    assert (versions(patched.directory), load.failed, load.least_serving) == ([current] * 3, [], 2)


@pytest.mark.full
def test_firmware_is_not_activated_on_a_serving_partition(patched: RunningPool, publisher: Publisher) -> None:
    """G5: activation is decided on the chain, and only for a drained partition."""
    version = publisher.publish()
    active = patched.directory / "nodes" / "0" / "firmware" / "active.json"
    before = active.read_bytes()
    controller = Fabric(patched)
    try:
        until(lambda: controller.send("StageFirmware", 0, version=version) == "OK", 60, "the image is staged")
        assert controller.send("ActivateFirmware", 0, version=version) == "FAILED_PRECONDITION"
    finally:
        controller.close()
    assert active.read_bytes() == before


@pytest.mark.full
def test_firmware_below_the_security_version_of_the_pool_never_serves(
    patched: RunningPool,
    current: int,
) -> None:
    """G5: a node that starts the older image again is refused by its own floor."""
    firmware = patched.directory / "nodes" / "2" / "firmware"
    active = json.loads((firmware / "active.json").read_bytes())
    older = {**active, "version": 1, "previous": 1, "confirmed": True}
    (firmware / "active.json").write_text(json.dumps(older))
    incarnation = patched.status(2).incarnation
    assert patched.send_signal(2, "partition", signal.SIGKILL)
    logged(patched, 2, "below the pool's security version")
    assert patched.states()[2] != "SERVING"
    (firmware / "active.json").write_text(json.dumps(active))
    patched.await_states(["SERVING"] * 3)
    assert patched.status(2).incarnation > incarnation
    assert versions(patched.directory) == [current] * 3


@pytest.mark.full
def test_a_node_on_a_new_disk_upgrades_to_the_pools_firmware(patched: RunningPool, current: int) -> None:
    """G5: it starts the installed version, is rejected by its peers, and switches to the pool's version."""
    firmware = patched.directory / "nodes" / "1" / "firmware"
    for name in ("active.json", "floor", "../firmware-version"):
        (firmware / name).unlink()
    for name in ("images", "metadata"):
        shutil.rmtree(firmware / name)
    assert patched.send_signal(1, "partition", signal.SIGKILL)
    logged(patched, 1, "the pool runs a newer version")
    patched.await_states(["SERVING"] * 3)
    assert versions(patched.directory) == [current] * 3
    until(lambda: json.loads((firmware / "active.json").read_bytes())["confirmed"] or None, 60, "its image")
    assert (firmware / "floor").read_text() == "2"


def logged(pool: RunningPool, index: int, text: str) -> None:
    """Wait until a string appears in the logs of a partition's recent starts."""
    directory = pool.directory / "nodes" / str(index) / "logs"
    until(
        lambda: any(text in log for log in logs(directory, "partition")),
        60,
        f"{text!r} in the log of partition {index}",
    )


@pytest.mark.full
def test_a_repository_that_was_tampered_with_is_refused(
    patched: RunningPool, current: int, publisher: Publisher
) -> None:
    """G5: control of the repository and the controller is not enough to install unsigned firmware."""
    version = publisher.publish()
    (image,) = (publisher.repository / "targets").glob(f"*firmware-{version}.zip")
    good = image.read_bytes()
    for bad in (good[:-1], good + b"x", b"X" + good[1:]):
        image.write_bytes(bad)
        refused = mhsm_fabric(patched, "patch", str(version))
        assert (refused.returncode, f"refuses to STAGE version {version}" in refused.stderr) == (1, True)
    assert versions(patched.directory) == [current] * 3
    image.write_bytes(good)
    assert mhsm_fabric(patched, "patch", str(version)).returncode == 0
    assert versions(patched.directory) == [version] * 3
    patched.await_states(["SERVING"] * 3)


@dataclass(frozen=True)
class EpochState:
    """The epoch and security domain in the store at one moment."""

    epoch: int
    generation: int
    header: bytes


class EpochChanges:
    """Changes epochs at random partitions and checks that each change is atomic."""

    def __init__(self, pool: RunningPool, new: list[TestOfficer], seed: int) -> None:
        self._pool, self._new = pool, new
        self._generator = random.Random(seed)
        self._store = StoreAccess(pool.connection)
        self.outcomes: Counter[str] = Counter()

    def read_state(self) -> EpochState:
        """Read them from one snapshot; the head's epoch must be the one that the header seals."""
        dump = self._store.dump()
        header = record_pb2.PoolHeader.FromString(dump["header"])
        epoch = record_pb2.Head.FromString(dump["head"]).epoch
        assert header.sealed_epoch.epoch == epoch
        return EpochState(epoch, header.generation, dump["header"])

    def change(self, kind: str) -> bool:
        """Change the epoch once; return whether it was done."""
        partition, before = self._generator.randrange(3), self.read_state()
        with self._pool.client("administrator") as client:
            try:
                if kind == "rotate-kek":
                    client.rotate_key_encryption_key(partition)
                else:
                    self._new_generation(client, partition)
            except MHSMError as error:
                self.outcomes[f"{kind}: {type(error).__name__}"] += 1
                assert self.read_state() == before or not error.definite, error.reason
                return False
        after = self.read_state()
        assert after.epoch > before.epoch
        assert after.generation > before.generation or kind == "rotate-kek"
        self.outcomes[f"{kind}: done"] += 1
        return True

    def _new_generation(self, client: Any, partition: int) -> None:
        begun = client.new_generation([officer.certificate_der for officer in self._new], 2, partition)
        holders = {entry.certificate_der for entry in container.parse(begun.security_domain_file).officers}
        current = [each for each in (*self._pool.officers, *self._new) if each.certificate_der in holders]
        try:
            begun = self._pool.approve(client, begun, current)
            for officer in self._new:
                client.submit_share(partition, begun.attempt_id, self._pool.submission(officer, begun))
        except MHSMError:
            with contextlib.suppress(MHSMError):  # it may be gone with its partition
                client.cancel_ceremony(partition, begun.attempt_id)
            raise

    def random_kind(self) -> str:
        """Choose a random kind of change."""
        return self._generator.choice(EPOCH_CHANGES)

    def close(self) -> None:
        """Close the channel to the store."""
        self._store.__exit__(None, None, None)


EPOCH_CHANGES = ("rotate-kek", "new-generation")


@pytest.mark.full
def test_epochs_change_while_a_patch_rolls(
    patched: RunningPool, publisher: Publisher, seed: int, capsys: pytest.CaptureFixture[str]
) -> None:
    """G1, G4, G5: no operation fails, at least two partitions serve, and a rejected change is retried.

    In the end all partitions hold the current epoch, and the officers of the newest generation open it.
    """
    version = publisher.publish()
    new = make_officers(3)
    changes = EpochChanges(patched, new, seed)
    rolled: list[subprocess.CompletedProcess[str]] = []
    rolling = threading.Thread(target=lambda: rolled.append(mhsm_fabric(patched, "patch", str(version))))
    try:
        with Load(patched) as load:
            rolling.start()
            while rolling.is_alive():
                changes.change(changes.random_kind())
            during = sum(changes.outcomes.values())
            for kind in EPOCH_CHANGES:
                until(lambda kind=kind: changes.change(kind), 120, kind)  # type: ignore[misc]
    finally:
        rolling.join()
    with capsys.disabled():
        print(f"\nepoch changes, {during} while the patch rolled: {dict(changes.outcomes)}")
    assert rolled[0].returncode == 0, rolled[0].stderr
    assert versions(patched.directory) == [version] * 3
    assert (load.failed, load.done > 20, load.least_serving, during > 3) == ([], True, 2, True)
    patched.await_states(["SERVING"] * 3)
    with patched.client() as client:
        client.create_key("later", key_type=keys_pb2.KEY_TYPE_EC, curve=keys_pb2.CURVE_P256)
    epoch = changes.read_state().epoch
    with StoreAccess(patched.connection) as store:
        assert epoch in {record_pb2.Envelope.FromString(value).epoch for value in store.records().values()}
    changes.close()
    sign_at_each(patched)
    patched.kill_everything()
    patched.await_states(["LOCKED"] * 3)
    patched.unlock(new[1:])
    sign_at_each(patched)


def sign_at_each(pool: RunningPool) -> None:
    """Sign at each partition with a key from an early epoch and one from the current epoch."""
    for index in range(3):
        with pool.client(partition=index) as client:
            for key in ("keys/signer", "keys/later"):
                client.sign(key, "ES256", DIGEST)
