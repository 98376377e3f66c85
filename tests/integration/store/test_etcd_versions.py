"""G1: with etcd 3.4 to 3.7, a stored pool has all its keys, or is rejected unchanged."""

from __future__ import annotations

import re

import pytest

from hsm_pool.node.etcd import member_data
from tests.support.etcd_releases import etcd
from tests.support.running_pool import ROOT, mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("etcd-versions")]


class StoredPool:
    def __init__(self, make_pool, minor):
        self._pool = make_pool(attended=False, options=("--activate", "--etcd", etcd(minor)))
        self.directory = self._pool.directory
        self._wrapped = {}
        self._use(minor)

    def _use(self, minor):
        """Check all keys, add one, and stop the pool once etcd has stored its version."""
        self._pool.await_states(["SERVING"] * 3)
        with self._pool.client() as client:
            for name, wrapped in self._wrapped.items():
                assert client.unwrap_key(name, "A256KW", wrapped) == bytes(32)
            name = client.create_key(f"key-{len(self._wrapped)}", key_type="oct", size_bits=256).name
            self._wrapped[name] = client.wrap_key(name, "A256KW", bytes(32))
        wanted = tuple(map(int, minor.split(".")))
        stores = [self.directory / f"nodes/{index}/store" for index in range(3)]

        def is_stored(store):
            found = member_data.read(store, (3, 6))
            return found.version >= wanted and found.is_upgradable

        until(lambda: all(map(is_stored, stores)), 60, "the cluster version")
        self._pool.down()

    def _files(self):
        return {path: path.stat().st_mtime_ns for path in self.directory.glob("nodes/**/*")}

    def open(self, minor):
        """Return the output of ``mhsm up``. If it rejects the binary, follow its remedy."""
        before = self._files()
        ended = mhsm("up", "--etcd", etcd(minor), "--data-dir", str(self.directory), check=False)
        if ended.returncode:
            assert self._files() == before, ended.stderr
            minor = re.search(r"(?:install|run the pool with) etcd (3\.\d) ", ended.stderr)[1]
            mhsm("up", "--etcd", etcd(minor), "--data-dir", str(self.directory))
        self._use(minor)
        return ended.stderr


def test_one_minor_version_in_each_direction(make_pool):
    pool = StoredPool(make_pool, "3.4")
    assert "upgrading the pool's data from etcd 3.4 to 3.5" in pool.open("3.5")
    assert re.search(r"which etcd 3\.5\.\d+ has used: install etcd 3\.5", pool.open("3.4"))
    for index in range(3):  # as in a pool of release 1.2
        (pool.directory / f"nodes/{index}/etcd-version").unlink()
    assert "upgrading the pool's data from etcd 3.5 to 3.6" in pool.open("3.6")
    assert "install etcd 3.6" in pool.open("3.5")


def test_two_minor_versions_in_each_direction(make_pool):
    pool = StoredPool(make_pool, "3.4")
    assert "upgrading the pool's data from etcd 3.4 to 3.6" in pool.open("3.6")
    # The result depends on whether each member had updated its database when it was stopped.
    assert re.search(r"store: etcd 3\.4|install etcd 3\.6", pool.open("3.4"))


@pytest.mark.timeout(600)
def test_the_documented_upgrade_to_3_7(make_pool):
    pool = StoredPool(make_pool, "3.4")
    assert "first run the pool with etcd 3.6" in pool.open("3.7")
    recipe = re.search(
        r"```python\n(.*?)```", (ROOT / "docs/guides/operating/etcd.md").read_text(), re.DOTALL
    )[1]
    mhsm("up", "--data-dir", str(pool.directory))
    exec(recipe.replace("DATA_DIRECTORY", str(pool.directory)), {})  # noqa: S102
    mhsm("down", "--data-dir", str(pool.directory))
    assert "upgrading the pool's data from etcd 3.6 to 3.7" in pool.open("3.7")
