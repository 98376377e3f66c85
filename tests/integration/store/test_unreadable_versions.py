"""An unreadable version affects only its own object, and no request falls back to an older version."""

from __future__ import annotations

import contextlib
import json

import pytest

from hsm_pool.client import backups
from hsm_pool.client.locations import open_location
from hsm_pool.errors import KeyNotFound, VersionUnreadable
from hsm_pool.partition.core.model import version_name
from hsm_pool.partition.core.objects.ids import ObjectId
from mhsm.keys.v1 import keys_pb2
from tests.support.codec_bugs import BUGS, faulty_writer
from tests.support.in_process.regions import InProcessRegions
from tests.support.rest_client import RestClient
from tests.support.running_pool import mhsm
from tests.support.vault_client import VaultClient, body_of

pytestmark = pytest.mark.slow

EC = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}
SELF = {"issuer": {"name": "Self"}, "x509_props": {"subject": "CN=www.example.com"}}


@pytest.fixture(scope="module")
def hsm(make_api_pool, officers):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    return pool


@pytest.fixture
def administrator(hsm):
    with hsm.client("administrator") as client:
        yield client
        client.reset()
    hsm.await_states(["SERVING"] * 3)


@pytest.fixture
def client(hsm, administrator):
    with hsm.client() as client:
        yield client


@pytest.fixture(params=BUGS)
def bug(request):
    return request.param


@pytest.fixture
def versions(client, bug):
    """The names of a readable and a later, unreadable version of the key "damaged"."""
    client.create_key("sound", **EC)
    older = client.create_key("damaged", **EC).name
    with faulty_writer(bug):
        return older, client.create_key("damaged", **EC).name


def sign(client, name):
    return client.sign(name, "ES256", bytes(32))


def assert_only_the_latest_version_fails(client, versions):
    for name in ("keys/damaged", versions[1]):
        with pytest.raises(VersionUnreadable, match="key damaged cannot be read"):
            sign(client, name)
    assert sign(client, versions[0])
    assert sign(client, "keys/sound")
    assert tuple(key.name for key in client.list_key_versions("keys/damaged")) == versions
    assert len(list(client.list_keys())) == 2


def count(pool):
    return max(pool.status(index).unreadable_versions for index in range(3))


def is_stored(pool, version):
    snapshot = pool.servers[0].partition.serving().replica.snapshot
    name = version_name(ObjectId.parse("damaged"), version.rpartition("/")[2])
    return bool(snapshot.table.get(snapshot.keys.opaque_id(name)))


def test_requests_fail_until_the_key_is_removed(hsm, client, administrator, versions):
    assert_only_the_latest_version_fails(client, versions)
    assert count(hsm) == 1
    with pytest.raises(VersionUnreadable):
        client.backup_key("keys/damaged")
    client.delete_key("keys/damaged")
    assert count(hsm) == 0
    client.recover_deleted_key("keys/damaged")
    assert_only_the_latest_version_fails(client, versions)
    client.create_key("damaged", **EC)
    assert sign(client, "keys/damaged")
    client.delete_key("keys/damaged")
    assert is_stored(hsm, versions[1])
    client.purge_deleted_key("keys/damaged")
    assert not is_stored(hsm, versions[1])


def test_a_reset_removes_the_stored_bytes(hsm, administrator, versions):
    administrator.reset()
    assert not is_stored(hsm, versions[1])


def test_a_backup_names_the_version_and_restores_everything_else(
    hsm, client, administrator, versions, tmp_path
):
    at = ("--data-dir", str(hsm.directory))
    created = mhsm("backup", "create", "--output", str(tmp_path / "backup"), "--json", *at, check=False)
    named = versions[1].removeprefix("keys/").replace("/versions", "")
    assert json.loads(created.stdout)["unreadable_versions"] == [named]
    assert (created.returncode, named in created.stderr) == (1, True)
    checked = mhsm("backup", "check", "--from", str(tmp_path / "backup"), *at, check=False)
    assert (checked.returncode, "unreadable.txt" in checked.stderr) == (1, True)
    assert count(hsm) == 1
    administrator.reset()
    restored = mhsm("backup", "restore-key", "damaged", "--from", str(tmp_path / "backup"), *at, check=False)
    assert restored.returncode == 1
    assert f"the backup lacks the material of {versions[1]}" in restored.stderr
    backups.restore(administrator, open_location(str(tmp_path / "backup")), lambda *_: None)
    assert_only_the_latest_version_fails(client, versions)
    with pytest.raises(VersionUnreadable):
        client.get_key("keys/damaged")
    assert mhsm("key", "list", *at).stdout.count("unreadable") == 1


def test_a_caller_cannot_make_a_version_unreadable_with_the_tag(hsm, client):
    client.create_key("tagged", tags={VersionUnreadable.tag: "true"}, **EC)
    assert sign(client, "keys/tagged")
    assert count(hsm) == 0


@pytest.mark.parametrize(
    ("kind", "method", "suffix", "body"),
    [
        ("keys", "POST", "/create", {"kty": "EC"}),
        ("secrets", "PUT", "", {"value": "text"}),
        ("certificates", "POST", "/create", {"policy": SELF}),
    ],
)
def test_a_vault_lists_replaces_and_removes_the_object(
    hsm, client, administrator, bug, kind, method, suffix, body, tmp_path
):
    owner = RestClient(hsm, name="owner")
    administrator.create_vault("contoso", administrators=[owner.principal, "client/application"])
    vault = VaultClient(owner, "contoso")
    path = f"/{kind}/damaged"
    body_of(vault(method, path + suffix, body))
    with faulty_writer(bug):
        body_of(vault(method, path + suffix, body))

    def check():
        if kind == "keys":
            reply = vault("POST", f"{path}/sign", {"alg": "ES256", "value": "A" * 43})
        else:
            reply = vault("GET", path)
        assert (reply.status, reply.code) == (500, "VersionUnreadable")
        assert len(body_of(vault("GET", f"/{kind}"))["value"]) == 1
        assert len(body_of(vault("GET", f"{path}/versions"))["value"]) == 2
        assert len(list(getattr(client, f"list_{kind}")(vault="contoso"))) == 1
        body_of(vault("DELETE", path))
        body_of(vault("GET", f"/deleted{kind}/damaged"))
        assert len(body_of(vault("GET", f"/deleted{kind}"))["value"]) == 1
        assert len(list(getattr(client, f"list_deleted_{kind}")(vault="contoso"))) == 1

    location = open_location(str(tmp_path / "backup"))
    assert backups.take(administrator, location, lambda *_: None).unreadable_count
    check()
    assert vault("DELETE", f"/deleted{kind}/damaged").status == 204
    backups.restore(administrator, location, lambda *_: None)
    check()
    body_of(vault("POST", f"/deleted{kind}/damaged/recover"))
    assert body_of(vault("GET", f"/{kind}"))["value"][0]["tags"] == {"mhsm-unreadable": "true"}
    body_of(vault(method, path + suffix, body))
    body_of(vault("GET", path))
    assert len(body_of(vault("GET", f"{path}/versions"))["value"]) == 3


def test_replication_continues(hsm, client, versions, tmp_path):
    with contextlib.closing(InProcessRegions(hsm, tmp_path / "extension")) as regions:
        regions.synchronize()
        with regions.extension.client() as other:
            assert_only_the_latest_version_fails(other, versions)
            other.delete_key("keys/damaged")
            regions.synchronize()
            assert is_stored(hsm, versions[1])
            other.purge_deleted_key("keys/damaged")
        regions.synchronize()
        assert not is_stored(hsm, versions[1])
        with pytest.raises(KeyNotFound):
            client.get_key("keys/damaged")
