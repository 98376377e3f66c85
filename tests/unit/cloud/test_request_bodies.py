"""Checks and providers read the same values from a request body, however it spells its fields."""

import pytest

from hsm_pool.common.azure.arm_json import field_at, folded, merged
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField
from tests.unit.cloud.resource_manager import GROUP, Cloud

WIDGET = f"{GROUP}/providers/Contoso.Shop/widgets/one"


@pytest.fixture
def cloud(tmp_path):
    cloud = Cloud(tmp_path)
    cloud.call("PUT", GROUP, {"location": "x"})
    return cloud


@pytest.mark.parametrize("name", ["mode", "Mode", "MODE", "mODE"])
def test_every_reader_sees_the_last_spelling_that_is_not_null(name):
    body = {"properties": {"mode": "first", "Mode": "last", "MODE": None}}
    assert field_at(body, "PROPERTIES", name) == "last"
    assert folded(JsonFields(body), "Properties").string("mode") == "last"
    assert field_at(merged(body, {"Properties": {name: "patched"}}), "properties", "mode") == "patched"


def test_shared_fields_are_stored_in_azures_spelling(cloud):
    cloud.call("PUT", WIDGET, {"Location": "West Europe", "TAGS": {"A": "b"}, "Properties": {"size": 1}})
    stored = cloud.call("GET", WIDGET).value
    assert (stored["location"], stored["tags"], stored["properties"]["size"]) == ("westeurope", {"A": "b"}, 1)
    assert not {"Location", "TAGS", "Properties"} & stored.keys()


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
def test_conflicting_spellings_of_a_shared_field_are_rejected(cloud, method):
    cloud.call("PUT", WIDGET, {"location": "x"})
    with pytest.raises(InvalidField, match="Tags must not be given twice"):
        cloud.call(method, WIDGET, {"location": "x", "tags": {"a<b": "c"}, "Tags": {}})


def test_patch_in_another_spelling_keeps_the_other_fields(cloud):
    rules = {"defaultAction": "Deny", "bypass": "None"}
    cloud.call("PUT", WIDGET, {"location": "x", "properties": {"networkAcls": rules, "old": 1}})
    patch = {"properties": {"NetworkACLs": {"Bypass": "Logging"}, "OLD": None}}
    assert cloud.call("PATCH", WIDGET, patch).value["properties"] == {
        "networkAcls": {"defaultAction": "Deny", "bypass": "Logging"},
        "provisioningState": "Succeeded",
    }


def test_keys_of_a_map_may_differ_only_in_case(cloud):
    settings = {"http_proxy": "a", "HTTP_PROXY": "b"}
    cloud.call("PUT", WIDGET, {"location": "x", "properties": {"settings": settings}})
    patched = cloud.call("PATCH", WIDGET, {"properties": {"settings": {"http_proxy": "c"}}}).value
    assert patched["properties"]["settings"] == {"http_proxy": "c", "HTTP_PROXY": "b"}
