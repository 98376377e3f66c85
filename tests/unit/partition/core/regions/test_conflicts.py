"""The rules for concurrent changes, one test for each, whichever region makes which change."""

from __future__ import annotations

import pytest

from hsm_pool.errors import LimitExceeded, PermissionDenied
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.commands import (
    CreateRoleDefinition,
    DeleteRoleAssignment,
    DeleteRoleDefinition,
    PurgeDeletedObject,
    RecoverDeletedObject,
)
from hsm_pool.partition.core.model import KeyReleasePolicy, RoleDefinitionRecord
from hsm_pool.partition.core.objects.rotation import DAY_MS
from tests.support.core_commands import oid
from tests.unit.partition.core.regions.pair import CUSTOM_ROLE, POLICY, new_pair, synchronize

SIGN = roles.DataAction.KEYS_SIGN


@pytest.fixture(params=["primary first", "extension first"])
def regions(request):
    """The region that writes first and the one that writes later. Both must agree in the end."""
    first, later = new_pair()
    if request.param == "extension first":
        first, later = later, first
    first.create("k", exportable=True, release_policy=KeyReleasePolicy(POLICY.format(0).encode()))
    synchronize(first, later)
    first.now_ms = 2_000
    later.now_ms = 3_000
    yield first, later
    assert first.contents() == later.contents()


def test_concurrent_versions_both_exist_and_the_later_is_the_newest(regions):
    first, later = regions
    versions = first.create("k"), later.create("k")
    synchronize(first, later)
    assert first.key("k").version_ids[1:] == versions


def test_a_version_is_the_newest_in_both_regions_even_if_its_clock_is_behind(regions):
    first, later = regions
    later.create("k")
    synchronize(first, later)
    newest = first.create("k")
    synchronize(first, later)
    assert later.key("k").version_ids[-1] == newest


def test_disabling_wins_over_a_later_enabling_and_other_attributes_merge(regions):
    first, later = regions
    first.update("k", enabled=False)
    synchronize(first, later)
    first.update("k", enabled=False)
    later.update("k", enabled=True, tags={"a": "b"})
    synchronize(first, later)
    assert (first.version("k").enabled, first.version("k").tags) == (False, {"a": "b"})

    later.update("k", enabled=True)
    synchronize(first, later)
    assert first.version("k").enabled


def test_deleting_wins_over_a_later_recovery_and_a_new_version(regions):
    first, later = regions
    first.delete("k")
    later.delete("k")
    later.run(RecoverDeletedObject(later.now_ms, oid("k")))
    added = later.create("k")
    synchronize(first, later)
    assert first.key("k").deleted
    assert added in first.key("k").version_ids


def test_an_immutable_release_policy_wins(regions):
    first, later = regions
    immutable = KeyReleasePolicy(POLICY.format(1).encode(), immutable=True)
    first.update("k", release_policy=immutable)
    later.update("k", release_policy=KeyReleasePolicy(POLICY.format(2).encode()))
    synchronize(first, later)
    assert later.version("k").key.release_policy == immutable


def test_the_later_attribute_wins_and_the_primary_wins_a_tie(regions):
    first, later = regions
    first.update("k", tags={"by": "first"})
    later.update("k", tags={"by": "later"})
    synchronize(first, later)
    assert first.version("k").tags == {"by": "later"}

    first.now_ms = later.now_ms
    for region in regions:
        region.update("k", tags={"primary": str(region.record.is_primary)})
    synchronize(first, later)
    assert first.version("k").tags == {"primary": "True"}


def test_a_purge_leaves_an_unseen_version_soft_deleted_for_a_whole_retention_period(regions):
    first, later = regions
    first.delete("k")
    first.run(RecoverDeletedObject(first.now_ms, oid("k")))
    first.purge("k")
    added = later.create("k")
    synchronize(first, later)
    assert first.key("k").version_ids == (added,)
    assert first.key("k").scheduled_purge_time_ms == first.now_ms + 90 * DAY_MS


def test_a_purge_leaves_a_recovered_key_soft_deleted_for_a_whole_retention_period(regions):
    first, later = regions
    first.delete("k")
    synchronize(first, later)
    version = first.version("k")
    first.now_ms = 91 * DAY_MS
    first.run(PurgeDeletedObject(first.now_ms, oid("k")))
    later.run(RecoverDeletedObject(later.now_ms, oid("k")))
    synchronize(first, later)
    assert first.version("k").key == version.key
    assert first.key("k").scheduled_purge_time_ms == first.now_ms + 90 * DAY_MS


def test_a_recovery_does_not_undo_an_earlier_update(regions):
    first, later = regions
    first.update("k", tags={"a": "b"}, enabled=False)
    later.delete("k")
    later.run(RecoverDeletedObject(later.now_ms, oid("k")))
    synchronize(first, later)
    assert (later.version("k").tags, later.version("k").enabled) == ({"a": "b"}, False)


def test_names_that_differ_in_case_are_two_keys(regions):
    first, later = regions
    versions = first.create("Signer"), later.create("signer")
    synchronize(first, later)
    assert (first.key("Signer").version_ids + first.key("signer").version_ids) == versions


def test_removing_an_assignment_wins_over_its_update_and_over_a_duplicate(regions):
    first, later = regions
    name = first.assign("alice")
    synchronize(first, later)
    first.run(DeleteRoleAssignment("/keys", name))
    later.assign("alice", name=name, description="updated")
    first.run(DeleteRoleAssignment("/keys", first.assign("bob")))
    later.assign("bob")
    synchronize(first, later)
    assert first.assignments() == []


@pytest.mark.parametrize("deleted", [0, 1])
def test_either_name_of_a_duplicated_assignment_revokes_it(regions, deleted):
    first, later = regions
    names = first.assign("alice"), later.assign("alice")
    synchronize(first, later)
    assert len(first.assignments()) == 2
    first.run(DeleteRoleAssignment("/keys", names[deleted]))
    synchronize(first, later)
    assert later.assignments() == []


def test_a_name_that_two_principals_got_revokes_both(regions):
    first, later = regions
    name = later.assign("bob", name=first.assign("alice"))
    synchronize(first, later)
    first.run(DeleteRoleAssignment("/keys", name))
    synchronize(first, later)
    assert later.assignments() == []


def test_an_assignment_of_a_deleted_role_grants_nothing(regions):
    first, later = regions
    first.run(CreateRoleDefinition(RoleDefinitionRecord(CUSTOM_ROLE, "Signer", "", (SIGN.value,), ())))
    synchronize(first, later)
    first.run(DeleteRoleDefinition(CUSTOM_ROLE))
    later.run(CreateRoleDefinition(RoleDefinitionRecord(CUSTOM_ROLE, "Signer", "new", (SIGN.value,), ())))
    later.assign("alice", CUSTOM_ROLE)
    roles.check_anywhere(later.state, ("alice",), (SIGN,))
    synchronize(first, later)
    with pytest.raises(PermissionDenied):
        roles.check_anywhere(later.state, ("alice",), (SIGN,))


@pytest.mark.exhaustive
def test_a_merged_key_may_exceed_the_version_limit_and_then_rejects_more(regions):
    first, later = regions
    for region in regions:
        for _ in range(55):
            region.create("k")
    synchronize(first, later)
    assert len(first.key("k").version_ids) == 111
    with pytest.raises(LimitExceeded):
        first.create("k")
