"""A volume from the image of release 1.8 opens in this image, which has another Debian, Python and etcd."""

from __future__ import annotations

import json

import pytest

from tests.support import podman
from tests.support.kernel import needs_mounts
from tests.support.running_pool import ROOT
from tests.upgrade.released import VERSION_1_8, NoHistory, unpack

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.needs("docker"), needs_mounts]

_OLD = "mhsm-pool-simulator-1.8"
_NEW = "mhsm-pool-simulator"
_SIGNED = "signer --algorithm ES256 --file /etc/hostname"
_WRITES = (
    "key create signer --type EC --curve P-256",
    f"crypto sign {_SIGNED} --output /data/signature",
    "key create deleted --type RSA",
    "key delete deleted",
    "vault create kv1",
    "secret set greeting --vault kv1 --file /etc/hostname",
    "certificate create site --vault kv1 --subject CN=example.com",
)
_READS = (
    "key show signer",
    "key list-deleted",
    "role assignment list",
    "vault list",
    "secret get greeting --vault kv1",
    "certificate show site --vault kv1",
)


@pytest.fixture(scope="module")
def shared_engine(tmp_path_factory):
    try:
        tree = unpack(VERSION_1_8, tmp_path_factory.mktemp("released"), compiled=False).tree
    except NoHistory as missing:
        pytest.skip(str(missing))
    images = {name: (root / "deploy/Dockerfile", root) for name, root in ((_OLD, tree), (_NEW, ROOT))}
    with podman.running_engine(images) as engine:  # unlike the Docker engine, it builds with the network
        yield engine


@pytest.fixture
def engine(shared_engine):
    yield shared_engine
    shared_engine.remove_all()


@pytest.mark.timeout(1800)
@pytest.mark.sampled
@pytest.mark.parametrize(("ending", "is_patched"), [("stop", True), ("kill", False)])
def test_a_volume_of_release_1_8_opens_whole(engine, ending, is_patched):
    def start(image):
        engine.docker("run", "--detach", "--name=mhsm", "--hostname=mhsm", "--volume=mhsm:/data", image)
        engine.await_health("mhsm")

    def mhsm(line):
        return json.loads(engine.docker("exec", "mhsm", "mhsm", *line.split(), "--json"))

    def patch():
        mhsm(f"fabric patch {mhsm('firmware release')['version']}")

    def content():
        return [*map(mhsm, _READS), engine.docker("exec", "mhsm", "cat", "/data/pool/pki/cloud-ca.crt")]

    def etcd_version():
        return engine.docker("exec", "mhsm", "etcd", "--version").splitlines()[0]

    start(_OLD)
    for line in _WRITES:
        mhsm(line)
    if is_patched:
        patch()
    before = content()
    old_etcd = etcd_version()
    engine.docker(ending, "mhsm")
    engine.docker("rm", "--force", "mhsm")

    start(_NEW)
    assert etcd_version() != old_etcd
    assert content() == before
    mhsm(f"crypto verify {_SIGNED} --signature /data/signature")
    mhsm("key create new --type EC --curve P-256")
    if is_patched:
        patch()
    assert mhsm("audit verify")["ok"]
    assert mhsm("status")["failure_tolerance"] == 1
