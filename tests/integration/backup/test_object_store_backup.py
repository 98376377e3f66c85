"""CLI backups to real object stores: S3 (moto) and Azure Blob Storage (Azurite) (G1, G8)."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import ExitStack

import pytest

from hsm_pool.cli.common.exit_codes import UNREACHABLE
from hsm_pool.client.locations import open_location
from hsm_pool.errors import KeyExists
from mhsm.keys.v1 import keys_pb2
from tests.support import object_stores
from tests.support.in_process.pool import InProcessPool
from tests.support.object_stores import ObjectStore

pytestmark = [
    pytest.mark.needs("azurite"),
    pytest.mark.slow,
    pytest.mark.full,
]

EC = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}
LARGE = {f"tag-{number}": "x" * 250 for number in range(15)}
KEYS = 100
"""Large enough, with those tags, for more than one part."""


@pytest.fixture(scope="module")
def pool(api_pool: InProcessPool) -> InProcessPool:
    return api_pool


@pytest.fixture(scope="module")
def filled(pool: InProcessPool) -> InProcessPool:
    """A pool whose backup has several parts."""
    with pool.client() as user:
        for number in range(KEYS):
            user.create_key(f"key-{number}", **EC, tags=LARGE)
    return pool


@pytest.fixture(scope="module", params=["s3", "azure"])
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ObjectStore]:
    """A running object store."""
    home = tmp_path_factory.mktemp("store") / "home"
    home.mkdir()
    with ExitStack() as stack:
        yield stack.enter_context(getattr(object_stores, request.param)(home))


class Operator:
    """Runs commands against a pool, with a store's credentials where its driver looks for them."""

    def __init__(self, pool: InProcessPool, store: ObjectStore) -> None:
        self.pool = pool
        self.store = store

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Start `mhsm backup ...`."""
        argv = [sys.executable, "-m", "hsm_pool.cli", "backup", *arguments]
        return subprocess.Popen(
            [*argv, "--data-dir", str(self.pool.directory)],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=self.store.environment(),
        )

    def run(self, *arguments: str, code: int = 0) -> str:
        """Run `mhsm backup ...`; return its standard output, or its standard error if it is to fail."""
        for _ in range(2):  # retry once if the pool was unreachable
            with self.start(*arguments) as process:
                out, err = process.communicate(timeout=150)
            if process.returncode != UNREACHABLE:
                break
        assert process.returncode == code, err
        assert "Traceback" not in err
        return err if code else out


@pytest.fixture
def operator(filled: InProcessPool, store: ObjectStore) -> Operator:
    return Operator(filled, store)


def test_a_backup_in_a_store_is_taken_checked_and_restored(operator: Operator) -> None:
    """G1: the whole flow through the CLI; a second backup to the same location is rejected."""
    location = operator.store.place()
    missing = operator.run("check", "--from", location, code=1)
    assert "no complete backup" in missing
    taken = json.loads(operator.run("create", "--output", location, "--json"))
    assert taken["keys"] == KEYS
    assert taken["parts"] > 1
    parts = [f"part-{number:05d}" for number in range(taken["parts"])]
    assert operator.store.names(location) == ["manifest.json", *parts, "started.json"]
    assert "already holds a complete backup" in operator.run("create", "--output", location, code=1)
    assert json.loads(operator.run("check", "--from", location, "--json"))["keys"] == KEYS
    with operator.pool.client() as user:
        names = {key.name for key in user.list_keys()}
        last = max(names, key=lambda name: int(name.split("/")[1].removeprefix("key-")))
        user.delete_key("/".join(last.split("/")[:2]))
        user.purge_deleted_key("/".join(last.split("/")[:2]))
        operator.run("restore-key", last.split("/")[1], "--from", location)
        assert {key.name for key in user.list_keys()} == names
        user.create_key("newer", **EC)
        user.delete_key("keys/key-0")
        operator.run("restore", "--yes", "--from", location)
        assert {key.name for key in user.list_keys()} == names


def test_a_backup_modified_in_the_store_is_rejected(operator: Operator) -> None:
    """G6, G8: a truncated, modified or missing part or manifest leaves the pool unchanged."""
    location, store = operator.store.place(), operator.store
    operator.run("create", "--output", location)
    with operator.pool.client() as user:
        before = sorted(key.name for key in user.list_keys())
    for name in ("part-00001", "manifest.json"):
        path = store.path(location, name)
        good = store.filesystem.cat_file(path)
        for bad in (good[:-1], good[:-20] + bytes([good[-20] ^ 1]) + good[-19:], None):
            if bad is None:
                store.filesystem.rm_file(path)
            else:
                store.filesystem.pipe_file(path, bad)
            operator.run("restore", "--yes", "--from", location, code=1)
            if name.startswith("part"):
                operator.run("cancel")
        store.filesystem.pipe_file(path, good)
    with operator.pool.client() as user:
        assert sorted(key.name for key in user.list_keys()) == before
    operator.run("restore", "--yes", "--from", location)


def write(target: str, name: str, content: bytes, both: threading.Barrier, refused: list[bytes]) -> None:
    """Write an object at the same moment as another writer; record a rejection."""
    location = open_location(target)
    both.wait(60)
    try:
        location.write(name, content)
    except KeyExists:
        refused.append(content)


def test_only_one_of_two_writers_writes_an_object(
    store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G8: the store itself refuses the second one, so nothing is overwritten by two commands at once."""
    import fsspec

    monkeypatch.setattr(fsspec.core, "url_to_fs", lambda url: (store.filesystem, url.partition("://")[2]))
    location = store.place()
    for number in range(10):
        both = threading.Barrier(2)
        refused: list[bytes] = []
        name = f"object-{number}"
        writers = [
            threading.Thread(target=write, args=(location, name, data, both, refused))
            for data in (b"one", b"two")
        ]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.join(60)
        assert len(refused) == 1
        found = open_location(location).read(name, 10)
        assert {found, *refused} == {b"one", b"two"}


@pytest.mark.parametrize("store", ["s3"], indirect=True)  # whose server can stop in the middle of a request
def test_a_killed_upload_can_be_resumed(operator: Operator) -> None:
    """G8: kill -9 halfway through a part leaves no partial object or complete backup; a retry finishes."""
    store, location = operator.store, operator.store.place()
    process_id: Future[int] = Future()
    store.kill_at_next = ("part-00001", process_id)
    process = operator.start("create", "--output", location)
    process_id.set_result(process.pid)
    with process:
        process.communicate(timeout=150)
    assert process.returncode == -9
    assert store.names(location) == ["part-00000", "started.json"]
    assert "no complete backup" in operator.run("check", "--from", location, code=1)
    store.written.clear()
    operator.run("create", "--output", location)
    assert "part-00000" not in store.written, "what was whole is not written again"
    assert json.loads(operator.run("check", "--from", location, "--json"))["keys"] == KEYS
    operator.run("restore", "--yes", "--from", location)


def test_the_error_names_a_missing_bucket(operator: Operator) -> None:
    """G8: no traceback."""
    nowhere = operator.store.url.replace(object_stores.BUCKET, "no-such-bucket") + "/place"
    assert "no-such-bucket" in operator.run("create", "--output", nowhere, code=1)


@pytest.mark.parametrize("store", ["s3"], indirect=True)  # Azure's driver tries again for more than a minute
def test_an_unreachable_store_gives_a_readable_error(operator: Operator) -> None:
    """G3, G8: no traceback, no credentials in what is printed."""
    config = operator.store.home / ".aws" / "config"
    original = config.read_text()
    try:
        config.write_text(re.sub(r"127\.0\.0\.1:\d+", "127.0.0.1:1", original))
        output = operator.run("create", "--output", operator.store.place(), code=1)
    finally:
        config.write_text(original)
    assert "127.0.0.1:1" in output
    credentials = (operator.store.home / ".aws" / "credentials").read_text()
    for secret in re.findall(r"= (\w+)", credentials):
        assert secret not in output


@pytest.mark.parametrize("folder", ["monday", "2027-01-05T11:00:00+00:00"])
def test_a_folder_from_the_console_holds_a_backup(
    pool: InProcessPool, store: ObjectStore, folder: str
) -> None:
    """A console stores an empty object as the folder's marker."""
    if store.url.startswith("s3"):
        store.filesystem.call_s3("put_object", Bucket=object_stores.BUCKET, Key=f"{folder}/", Body=b"")
    elif ":" not in folder:
        store.filesystem.pipe_file(f"{object_stores.BUCKET}/{folder}/", b"")
    operator, location = Operator(pool, store), f"{store.url}/{folder}"
    for arguments in (("create", "--output", location), ("check", "--from", location)):
        process = operator.start(*arguments)
        _, errors = process.communicate(timeout=120)
        assert process.returncode == 0, errors
    _, errors = operator.start("create", "--output", location).communicate(timeout=120)
    assert "already holds a complete backup" in errors, "the marker must not hide the backup"
