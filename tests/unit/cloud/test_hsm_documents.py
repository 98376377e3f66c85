"""Managed HSM request bodies as real clients send them."""

from __future__ import annotations

import uuid

import pytest

from hsm_pool.cloud.resource_manager.providers.hsm_documents import apply_update, new_hsm
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField

ADMINISTRATOR = str(uuid.uuid4())


def body(days: object) -> JsonFields:
    properties = {"initialAdminObjectIds": [ADMINISTRATOR], "softDeleteRetentionInDays": days}
    return JsonFields({"location": "norwayeast", "properties": properties})


def test_retention_days_may_be_a_string_as_az_sends_it() -> None:
    hsm = new_hsm("hsm1", "group", body("7"), 0)
    assert hsm.retention_days == 7
    assert apply_update(hsm, body("7"), merge=False) == hsm
    with pytest.raises(InvalidField, match="cannot be changed"):
        apply_update(hsm, body("8"), merge=False)


@pytest.mark.parametrize(
    "days", ["6", "91", "", "7.0", "-7", "\N{SUPERSCRIPT SEVEN}", "7" * 5000, True], ids=range(8)
)
def test_invalid_retention_days_are_rejected(days: object) -> None:
    with pytest.raises(InvalidField, match=r"properties\.softDeleteRetentionInDays"):
        new_hsm("hsm1", "group", body(days), 0)
