"""Resource ids and the patterns of RBAC actions."""

from __future__ import annotations

from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool.common.azure import action_patterns
from hsm_pool.common.azure.resource_ids import ResourceId, contains
from hsm_pool.errors import InvalidField

GROUP = "/subscriptions/s/resourceGroups/providers"
VAULT = f"{GROUP}/providers/Microsoft.KeyVault/vaults/Providers"
LOCK = f"{VAULT}/secrets/a/providers/Microsoft.Authorization/locks/l"


def test_an_extension_resource_has_its_own_type_and_all_its_ancestors():
    found = ResourceId.parse(LOCK)
    assert [(str(one), one.type) for one in found.lineage()] == [
        (LOCK, "Microsoft.Authorization/locks"),
        (f"{VAULT}/secrets/a", "Microsoft.KeyVault/vaults/secrets"),
        (VAULT, "Microsoft.KeyVault/vaults"),
        (GROUP, "Microsoft.Resources/subscriptions/resourceGroups"),
        ("/subscriptions/s", "Microsoft.Resources/subscriptions"),
    ]
    assert (str(found.root), found.parent.child(found.type, "l")) == (VAULT, found)


def test_keys_ignore_case_and_the_subscription_and_match_whole_segments():
    group = ResourceId.parse("/SUBSCRIPTIONS/other/resourcegroups/PROVIDERS/").key
    assert contains(group, ResourceId.parse(VAULT).key)
    assert not contains(group, ResourceId.parse(f"{GROUP}2").key)


@pytest.mark.parametrize("text", ["", "/", "subscriptions/s", f"{VAULT}/secrets", f"{GROUP}/a/..", LOCK * 3])
def test_a_malformed_id_is_rejected(text):
    with pytest.raises(InvalidField, match="scope must"):
        ResourceId.parse(text, "scope")


@given(st.text("ab/*", max_size=6), st.text("ab/", max_size=6))
def test_a_pattern_matches_like_a_shell_wildcard(pattern, action):
    assert action_patterns.allows([pattern.upper()], [], action) == fnmatchcase(action, pattern)
    assert not action_patterns.allows([pattern], [pattern], action)
