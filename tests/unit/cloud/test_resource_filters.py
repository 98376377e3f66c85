"""G8: a list filter is applied in full or rejected, because scripts delete what a list returns."""

from __future__ import annotations

import pytest

from hsm_pool.common.azure import resource_filters
from hsm_pool.errors import InvalidField

RESOURCES = [
    {
        "id": f"/subscriptions/s/resourceGroups/{group}/x",
        "name": name,
        "type": kind,
        "location": at,
        "tags": tags,
    }
    for name, group, kind, at, tags in [
        ("prod-kv", "Shop", "A/vaults", "westeurope", {"env": "prod", "use": "temp"}),
        ("temp-kv", "Shop", "A/vaults", "eastus", {"Env": "temp", "owner": "o'brien and co"}),
        ("hsm", "bank", "A/hsms", "West Europe", {}),
    ]
]


@pytest.mark.parametrize(
    ("text", "names"),
    [
        (" ", ["prod-kv", "temp-kv", "hsm"]),
        ("tagname eq 'env' and tagvalue eq 'temp'", ["temp-kv"]),
        ("tagName eq 'env' and tagValue eq 'Temp'", []),
        ("tagname eq 'ENV'", ["prod-kv", "temp-kv"]),
        ("startswith(tagname, 'own')", ["temp-kv"]),
        ("tagvalue eq 'o''brien and co'", ["temp-kv"]),
        ("resourceType eq 'a/VAULTS' AND name ne 'prod-kv'", ["temp-kv"]),
        ("name eq 'hsm' and name eq 'prod-kv'", []),
        ("name eq 'hsm' or resourceGroup eq 'shop' and location eq 'eastus'", ["temp-kv", "hsm"]),
        ("(name eq 'hsm' or resourceGroup eq 'shop') and location eq 'westeurope'", ["prod-kv", "hsm"]),
        ("substringof('-K', name)", ["prod-kv", "temp-kv"]),
    ],
)
def test_a_filter_selects_exactly_its_resources(text, names):
    wanted = resource_filters.parse(text, resource_filters.RESOURCE_FIELDS)
    assert [one["name"] for one in RESOURCES if resource_filters.matches_resource(wanted, one)] == names


@pytest.mark.parametrize(
    "text",
    [
        "kind eq 'x'",
        "name gt 'a'",
        "not name eq 'a'",
        "tagname ne 'keep'",
        "name eq",
        "name eq 'a",
        "name eq 'a''",
        "name eq 'a' name eq 'b'",
        "name eq 'a' and",
        "(name eq 'a'",
        "name eq 'a')",
        pytest.param("(" * 1000 + "name eq 'a'" + ")" * 1000, id="deep"),
        pytest.param(f"name eq '{'a' * 5000}'", id="long"),
    ],
)
def test_a_filter_that_is_not_understood_is_rejected(text):
    with pytest.raises(InvalidField, match=r"^\$filter must"):
        resource_filters.parse(text, resource_filters.RESOURCE_FIELDS)
