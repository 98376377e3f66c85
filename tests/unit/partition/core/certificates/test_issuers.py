"""How issuers and contacts are parsed from requests and stored."""

from __future__ import annotations

import json
from typing import Any

import pytest

from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.certificates.certificate_issuers import given_contacts, given_issuer

WHOLE = {
    "provider": "Test",
    "credentials": {"account_id": "7", "pwd": "never kept"},
    "org_details": {"id": "o", "admin_details": [{"first_name": "A", "email": "a@example.com"}]},
}


def test_issuer_update_keeps_omitted_fields() -> None:
    issuer = given_issuer(JsonFields(WHOLE), "Own", 5)
    assert json.loads(issuer) == {
        "name": "Own",
        "provider": "Test",
        "attributes": {"created": 5, "updated": 5, "enabled": True},
        "credentials": {"account_id": "7"},
        "org_details": {"id": "o", "zip": 0, "admin_details": WHOLE["org_details"]["admin_details"]},
    }
    disabled = json.loads(given_issuer(JsonFields({"attributes": {"enabled": False}}), "own", 9, issuer))
    assert disabled == json.loads(issuer) | {"attributes": {"created": 5, "updated": 9, "enabled": False}}


@pytest.mark.parametrize(
    ("document", "field"),
    [
        ({"provider": 1}, "provider"),
        ({"attributes": {"enabled": "yes"}}, "attributes.enabled"),
        ({"org_details": {"admin_details": [{}, {"email": 1}]}}, "org_details.admin_details[1].email"),
    ],
)
def test_error_names_the_invalid_field(document: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidField) as refused:
        given_issuer(JsonFields(document), "own", 5)
    assert refused.value.metadata["field"] == field


def test_contacts_are_stored_without_null_or_unknown_fields() -> None:
    contacts = [{"email": "a@example.com", "name": None, "colour": 1}, {"phone": "1"}]
    assert json.loads(given_contacts(JsonFields({"contacts": contacts}))) == [
        {"email": "a@example.com"},
        {"phone": "1"},
    ]
