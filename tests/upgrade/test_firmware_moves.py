"""Which nodes ``mhsm up`` moves off their image. test_patched_pools.py starts such pools."""

from __future__ import annotations

import shutil

import pytest

from hsm_pool.cli.common.exit_codes import Failure
from hsm_pool.cli.pool.up import firmware_moves
from hsm_pool.cli.pool.up.damaged_files import Losses
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.partition.firmware import image
from hsm_pool.partition.firmware.image import Manifest
from hsm_pool.partition.firmware.measurement import MANIFEST, PACKAGES
from hsm_pool.partition.firmware.published_images import Published
from hsm_pool.partition.firmware.slots import Slots
from hsm_pool.partition.firmware.update import FirmwareSource
from hsm_pool.tools.firmware_repository import Repository, generate_keys
from tests.support.firmware import expire

pytestmark = pytest.mark.slow

FIRST_RELEASE = "hsm_pool/rest/http_server.py"
LATER_RELEASE = "hsm_pool/partition/server.py"


class Site:
    """A stopped pool and its repository."""

    def __init__(self, home, monkeypatch):
        self.home, self.pool, self.keys = home, home / "pool", home / "keys"
        self._monkeypatch = monkeypatch
        self.keys.mkdir()
        generate_keys(self.keys)
        self.repository = Repository.create(home / "repository", self.keys)
        self.provision(self.pool)
        self.node = self.pool / "nodes/0/firmware"

    def provision(self, pool):
        repository = self.home / "repository"
        new = NewPool(False, recoverable_days=7, etcd_binary="/bin/true", firmware_repository=repository)
        provision(pool, new)

    def publish(self, version, security_version, module=None):
        """Publish the installed code, or a small image that has ``module``."""
        manifest, roots = Manifest(version, security_version), image.installed_roots()
        with self._monkeypatch.context() as patch:
            if module:
                sources = self.home / f"sources-{version}"
                for name in (module, *(f"{package}/__init__.py" for package in PACKAGES)):
                    (sources / name).parent.mkdir(parents=True, exist_ok=True)
                    (sources / name).touch()
                roots = {package: sources / package for package in PACKAGES}
                patch.setattr(image, "files_of", lambda _, root: root.rglob("*"))
            content = image.build(roots, manifest)
        _, measurement = image.unpack(content, self.home / f"image-{version}")
        offline = sorted(self.keys.glob("offline-*"))
        online = (self.keys / "snapshot.key", self.keys / "timestamp.key")
        self.repository.publish(content, Published(manifest, measurement, len(content)), offline, *online)

    def patch(self, pool):
        """Leave each node as a patch to version 1 does."""
        for firmware in pool.glob("nodes/*/firmware"):
            source = FirmwareSource(self.home / "repository", firmware / "metadata", self.repository.root())
            published, content = source.fetch(1)
            slots = Slots(firmware)
            slots.stage(content, published.manifest, published.measurement)
            slots.activate(1, b"installed")
            slots.confirm(1)
            slots.raise_floor(published.manifest.security_version)

    def move(self):
        firmware_moves.apply(firmware_moves.plan(self.pool, Losses()))

    def assert_refused(self):
        with pytest.raises(Failure, match="must be signed with security version 2"):
            self.move()
        assert selected(self.pool) == [1, 1, 1]


def selected(pool):
    return [Slots(firmware).active().version for firmware in sorted(pool.glob("nodes/*/firmware"))]


@pytest.fixture
def site(tmp_path, monkeypatch):
    return Site(tmp_path, monkeypatch)


@pytest.fixture
def floored(site):
    """The pool runs the first release's image, and its floor is above the installed package."""
    site.publish(1, 2, FIRST_RELEASE)
    site.patch(site.pool)
    return site


@pytest.mark.parametrize(("module", "version"), [(FIRST_RELEASE, 0), (LATER_RELEASE, 1)])
def test_only_an_image_that_cannot_run_is_moved_in_every_pool(site, capsys, module, version):
    site.publish(1, 1, module)
    pools = [site.pool, site.pool / "hsms/second", site.pool / "regions/second"]
    for pool in pools[1:]:
        pool.parent.mkdir(exist_ok=True)
        site.provision(pool)
    for pool in pools:
        site.patch(pool)
    site.move()
    printed = capsys.readouterr().err
    for pool in pools:
        assert selected(pool) == [version] * 3
        assert (f"the pool in {pool} was moved" in printed) is (version == 0)
    site.move()
    assert capsys.readouterr().err == ""


def test_above_the_floor_only_a_valid_image_of_the_installed_code_is_selected(floored):
    floored.assert_refused()
    floored.publish(2, 2, LATER_RELEASE)
    floored.assert_refused()
    floored.publish(3, 2)
    (target,) = (floored.home / "repository/targets").rglob("*3.zip")
    content = target.read_bytes()
    target.write_bytes(content[::-1])
    floored.assert_refused()
    target.write_bytes(content)
    floored.move()
    assert selected(floored.pool) == [3, 3, 3]


def test_an_expired_repository_is_not_used(floored):
    floored.publish(2, 2)
    expire(floored.home / "repository", floored.keys)
    floored.assert_refused()


def test_the_floor_holds_if_its_files_are_lost(floored):
    for file in floored.pool.glob("nodes/*/firmware/floor"):
        file.unlink()
    floored.assert_refused()


def test_the_floor_holds_if_the_old_and_the_new_image_are_below_it(site):
    site.publish(1, 1, FIRST_RELEASE)
    site.patch(site.pool)
    site.publish(2, 1)
    (site.node / "floor").write_text("2")
    site.assert_refused()


@pytest.mark.parametrize("change", ["manifest", "module", "missing"])
def test_a_tampered_image_is_not_moved(site, change):
    site.publish(1, 2, LATER_RELEASE if change == "module" else FIRST_RELEASE)
    site.patch(site.pool)
    for firmware in site.pool.glob("nodes/*/firmware"):
        (firmware / "floor").unlink()
        unpacked = firmware / "images/1"
        (unpacked / MANIFEST).write_bytes(Manifest(1, 1).serialise())
        if change == "module":
            (unpacked / FIRST_RELEASE).parent.mkdir()
            (unpacked / FIRST_RELEASE).touch()
        elif change == "missing":
            shutil.rmtree(unpacked)
    site.move()
    assert selected(site.pool) == [1, 1, 1]
