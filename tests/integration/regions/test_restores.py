"""A backup of two regions' merged state can be restored, and never deletes the primary's own state."""

from __future__ import annotations

import contextlib
import json
import uuid

import pytest

from hsm_pool.client import backups, locations
from hsm_pool.cloud.messages import Request
from hsm_pool.errors import BackupRefused, LimitExceeded
from mhsm.keys.v1 import keys_pb2
from tests.support.endpoint_site import SignedIn
from tests.support.in_process.regions import InProcessRegions
from tests.support.states import ignore

pytestmark = pytest.mark.slow

AES = {"key_type": keys_pb2.KEY_TYPE_OCT, "size_bits": 256}
AUTHORIZATION = f"/subscriptions/{uuid.UUID(int=1)}/providers/Microsoft.Authorization"
READER = f"{AUTHORIZATION}/roleDefinitions/acdd72a7-3385-48ef-bd42-f606fba81ae7"
UNREPLICATED = {
    "Azure role assignments": (
        "roleAssignments",
        {"roleDefinitionId": READER, "principalId": str(uuid.UUID(int=2))},
    ),
    "custom Azure roles": (
        "roleDefinitions",
        {
            "roleName": "custom",
            "permissions": [{"actions": ["*/read"]}],
            "assignableScopes": [f"/subscriptions/{uuid.UUID(int=1)}"],
        },
    ),
}


@pytest.fixture(scope="module")
def regions(make_api_pool, officers, tmp_path_factory):
    primary = make_api_pool(testing=True, keys_max=3, versions_per_key_max=2)
    primary.activate(officers, 2)
    with contextlib.closing(
        InProcessRegions(primary, tmp_path_factory.mktemp("restores") / "extension")
    ) as pair:
        pair.synchronize()
        yield pair


def back_up(pool, directory):
    location = locations.open_location(str(directory))
    with pool.client("administrator") as administrator:
        backups.take(administrator, location, ignore)
    return location


def restore(regions, location):
    with regions.primary.client("administrator") as administrator:
        backups.restore(administrator, location, ignore)
    regions.synchronize()


def test_a_merged_state_above_the_limits_can_be_restored(regions, tmp_path):
    with regions.primary.client() as first, regions.extension.client() as second:
        for client in (first, first, second, second):
            client.create_key("both", **AES)
        regions.synchronize()
        backup = first.backup_key("keys/both")
        first.delete_key("keys/both")
        first.purge_deleted_key("keys/both")
        first.restore_key(backup)
        regions.synchronize()
        assert len(list(second.list_key_versions("keys/both"))) == 4

        for number, client in enumerate((first, first, second, second)):
            client.create_key(f"k{number}", **AES)
        regions.synchronize()
        restore(regions, back_up(regions.extension, tmp_path / "backup"))
        assert len(list(first.list_keys())) == 5
        with pytest.raises(LimitExceeded):
            first.create_key("another", **AES)


@pytest.mark.parametrize("kind", UNREPLICATED)
def test_only_the_primarys_own_backup_removes_what_does_not_replicate(regions, tmp_path, kind):
    own = back_up(regions.primary, tmp_path / "own")
    collection, properties = UNREPLICATED[kind]
    path = f"{AUTHORIZATION}/{collection}/{uuid.uuid4()}?api-version=2022-04-01"
    client = SignedIn(regions.primary)
    assert (
        client.forward(Request("PUT", path, {}, json.dumps({"properties": properties}).encode())).status
        == 201
    )
    regions.synchronize()

    with pytest.raises(BackupRefused, match=f"has no {kind}"):
        restore(regions, back_up(regions.extension, tmp_path / "other"))
    assert client.forward(Request("GET", path, {})).status == 200

    restore(regions, own)
    assert client.forward(Request("GET", path, {})).status == 404
