"""Certificate policies: Azure's defaults, validation errors and renewal dates."""

from __future__ import annotations

import re
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.certificates import certificate_policy as policies

SUBJECT = {"x509_props": {"subject": "CN=x"}}
DAY_MS = 24 * 3600 * 1000
SIGN = (KeyOperation.SIGN, KeyOperation.VERIFY)


def test_the_service_fills_in_its_defaults() -> None:
    document = {"x509_props": {"subject": "CN=DefaultPolicy", "sans": {}}, "issuer": {"name": "Self"}}
    assert policies.as_document(policies.parse_document(document)) == {
        "key_props": {"exportable": True, "kty": "RSA", "key_size": 2048, "reuse_key": False},
        "secret_props": {"contentType": "application/x-pkcs12"},
        "x509_props": {
            "subject": "CN=DefaultPolicy",
            "sans": {},
            "ekus": ["1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2"],
            "key_usage": ["digitalSignature", "keyEncipherment"],
            "validity_months": 12,
            "basic_constraints": {"ca": False},
        },
        "lifetime_actions": [
            {"trigger": {"lifetime_percentage": 80}, "action": {"action_type": "AutoRenew"}}
        ],
        "issuer": {"name": "Self"},
    }


def test_platform_managed_certificate_takes_its_names_from_the_metadata() -> None:
    managed = {"certificateUsage": "PublicTLSServerAuth", "metadata": {"sans": {"dns_names": ["a.example"]}}}
    document = policies.as_document(policies.parse_document({"platformManaged": managed}))
    assert document["platformManaged"] == managed
    assert document["issuer"] == {"name": "PlatformManaged"}
    assert document["x509_props"] == {
        "subject": "CN=a.example",
        "sans": {"dns_names": ["a.example"]},
        "ekus": ["1.3.6.1.5.5.7.3.1"],
        "key_usage": ["keyEncipherment", "digitalSignature"],
        "validity_months": 3,
        "basic_constraints": {"ca": False},
    }
    assert document["lifetime_actions"][0]["trigger"] == {"lifetime_percentage": 50}


def test_null_and_unknown_fields_are_ignored() -> None:
    document = {
        **SUBJECT,
        "key_props": {"kty": None, "crv": None, "colour": 1},
        "issuer": None,
        "lifetime_actions": None,
        "attributes": {"enabled": True},
        "id": "https://kv.example/certificates/x/policy",
    }
    assert policies.parse_document(document) == policies.parse_document(SUBJECT)


@pytest.mark.parametrize(
    ("key_props", "expected"),
    [
        ({"kty": "EC"}, ("EC", 256, "P-256", True)),
        ({"kty": "EC", "key_size": 521}, ("EC", 521, "P-521", True)),
        ({"crv": "P-256K"}, ("EC", 256, "P-256K", True)),
        ({"kty": "EC-HSM", "crv": "P-384", "key_size": 384}, ("EC-HSM", 384, "P-384", False)),
        ({"kty": "RSA-HSM", "key_size": 4096}, ("RSA-HSM", 4096, None, False)),
    ],
)
def test_key_properties_get_defaults_for_their_key_type(
    key_props: dict[str, Any], expected: tuple[object, ...]
) -> None:
    properties = policies.as_document(policies.parse_document({**SUBJECT, "key_props": key_props}))[
        "key_props"
    ]
    assert (
        properties["kty"],
        properties["key_size"],
        properties.get("crv"),
        properties["exportable"],
    ) == expected


@pytest.mark.parametrize(
    ("document", "path"),
    [
        ([], ""),
        ({}, "x509_props.subject"),
        ({"x509_props": {"subject": "example.com"}}, "x509_props.subject"),
        ({"x509_props": {"subject": "O=Acme, Inc."}}, "x509_props.subject"),
        ({"x509_props": {"sans": {"dns_names": "a"}}}, "x509_props.sans.dns_names"),
        ({"x509_props": {"sans": {"dns_names": ["ä.example"]}}}, "x509_props.sans.dns_names"),
        ({"x509_props": {"sans": {"ipAddresses": ["10.0.0"]}}}, "x509_props.sans.ipAddresses"),
        ({"x509_props": {"subject": "CN=x", "ekus": ["serverAuth"]}}, "x509_props.ekus"),
        ({"x509_props": {"subject": "CN=x", "key_usage": ["sign"]}}, "x509_props.key_usage"),
        ({"x509_props": {"subject": "CN=x", "validity_months": 0}}, "x509_props.validity_months"),
        ({"x509_props": {"subject": "CN=x", "validity_months": True}}, "x509_props.validity_months"),
        ({**SUBJECT, "key_props": {"kty": "oct"}}, "key_props.kty"),
        ({**SUBJECT, "key_props": {"key_size": 1024}}, "key_props.key_size"),
        ({**SUBJECT, "key_props": {"kty": "EC", "crv": "P-256", "key_size": 384}}, "key_props.key_size"),
        ({**SUBJECT, "key_props": {"kty": "RSA", "crv": "P-256"}}, "key_props.crv"),
        ({**SUBJECT, "key_props": {"kty": "RSA-HSM", "exportable": True}}, "key_props.exportable"),
        ({**SUBJECT, "secret_props": {"contentType": "text/plain"}}, "secret_props.contentType"),
        ({**SUBJECT, "issuer": {"name": 1}}, "issuer.name"),
        ({**SUBJECT, "lifetime_actions": [{}]}, "lifetime_actions[0].trigger"),
        (
            {**SUBJECT, "lifetime_actions": [{"trigger": {"lifetime_percentage": 100}}]},
            "lifetime_actions[0].trigger.lifetime_percentage",
        ),
        (
            {**SUBJECT, "lifetime_actions": [{"trigger": {"days_before_expiry": 27 * 12 + 1}}]},
            "lifetime_actions[0].trigger.days_before_expiry",
        ),
        (
            {**SUBJECT, "lifetime_actions": [{"trigger": {"days_before_expiry": 1}}]},
            "lifetime_actions[0].action.action_type",
        ),
    ],
)
def test_error_names_the_invalid_field(document: Any, path: str) -> None:
    with pytest.raises(InvalidField) as refused:
        policies.parse_document(document)
    assert refused.value.metadata["field"] == (f"policy.{path}" if path else "policy")


def test_update_replaces_only_the_given_fields() -> None:
    before = policies.parse_document({**SUBJECT, "key_props": {"key_size": 4096, "reuse_key": True}})
    after = policies.apply_changes(
        before, {"key_props": {"kty": "EC", "exportable": None}, "lifetime_actions": []}
    )
    assert after.key_props == policies.KeyProperties(KeyType.EC, False, 256, Curve.P256, True, True)
    assert (after.x509_props, after.lifetime_actions) == (before.x509_props, ())


@pytest.mark.parametrize(
    ("kty", "usages", "expected"),
    [
        ("RSA", None, (*SIGN, KeyOperation.WRAP_KEY, KeyOperation.UNWRAP_KEY)),
        ("RSA", ["dataEncipherment"], (KeyOperation.ENCRYPT, KeyOperation.DECRYPT)),
        ("RSA", ["decipherOnly"], (KeyOperation.DECRYPT,)),
        ("RSA", ["keyCertSign", "cRLSign"], SIGN),
        ("RSA", [], tuple(KeyOperation)[:6]),
        ("EC", None, SIGN),
        ("EC", [], SIGN),
        ("EC", ["keyAgreement"], ()),
    ],
)
def test_key_usage_determines_the_key_operations(
    kty: str, usages: list[str] | None, expected: tuple[KeyOperation, ...]
) -> None:
    document = {"key_props": {"kty": kty}, "x509_props": {"subject": "CN=x", "key_usage": usages}}
    assert policies.key_operations(policies.parse_document(document)) == expected


@pytest.mark.parametrize(
    ("issuer", "action", "trigger", "renewal"),
    [
        ("Self", "AutoRenew", {"lifetime_percentage": 25}, 25),
        ("Self", "AutoRenew", {"days_before_expiry": 10}, 90),
        ("Self", "EmailContacts", {"days_before_expiry": 10}, None),
        ("Unknown", "AutoRenew", {"lifetime_percentage": 50}, None),
    ],
)
def test_renewal_date_follows_the_lifetime_action(
    issuer: str, action: str, trigger: dict[str, int], renewal: int | None
) -> None:
    actions = [{"trigger": trigger, "action": {"action_type": action}}]
    policy = policies.parse_document({**SUBJECT, "issuer": {"name": issuer}, "lifetime_actions": actions})
    start = 1_000 * DAY_MS
    due = policies.renewal_due_ms(policy, start, start + 100 * DAY_MS)
    assert due == (None if renewal is None else start + renewal * DAY_MS)


def test_without_an_action_nothing_comes_due() -> None:
    policy = policies.parse_document({**SUBJECT, "issuer": {"name": "Self"}, "lifetime_actions": []})
    assert policies.renewal_due_ms(policy, 0, DAY_MS) is None
    assert policies.as_document(policy)["lifetime_actions"] == []


NAMES = st.lists(st.sampled_from(["a.example", "b@example.com", "https://c.example/d"]), max_size=3)
DOCUMENTS = st.fixed_dictionaries(
    {
        "x509_props": st.fixed_dictionaries(
            {"subject": st.sampled_from(["CN=x", 'O="Acme, Inc.", C=US', "E=a@example.com,DC=b"])},
            optional={
                "sans": st.fixed_dictionaries(
                    {},
                    optional={
                        **dict.fromkeys(("dns_names", "emails", "upns", "uris"), NAMES),
                        "ipAddresses": st.lists(st.ip_addresses().map(str), max_size=2),
                    },
                ),
                "ekus": st.lists(st.sampled_from(["1.2.3", "2.5.29.37.0"])),
                "key_usage": st.lists(st.sampled_from(policies.KEY_USAGES)),
                "validity_months": st.integers(1, 1200),
                "basic_constraints": st.fixed_dictionaries({"ca": st.booleans()}),
            },
        )
    },
    optional={
        "key_props": st.fixed_dictionaries(
            {"kty": st.sampled_from(["RSA", "RSA-HSM", "EC", "EC-HSM"])},
            optional={"reuse_key": st.booleans()},
        ),
        "secret_props": st.fixed_dictionaries(
            {"contentType": st.sampled_from([policies.PEM, policies.PKCS12])}
        ),
        "issuer": st.fixed_dictionaries(
            {}, optional={"name": st.sampled_from(["Self", "our-ca"]), "cert_transparency": st.booleans()}
        ),
        "platformManaged": st.fixed_dictionaries({"certificateUsage": st.text()}),
    },
)


@pytest.mark.slow
@given(DOCUMENTS)
def test_policy_round_trips_through_its_document(document: dict[str, Any]) -> None:
    policy = policies.parse_document(document)
    assert policies.parse_document(policies.as_document(policy)) == policy
    assert policies.apply_changes(policy, {}) == policy
    sans = document["x509_props"].get("sans")
    assert policies.as_document(policy)["x509_props"].get("sans") == sans


MEMBERS = re.findall(
    r"\w+",
    """key_props x509_props sans dns_names ipAddresses ekus key_usage lifetime_actions trigger action issuer
    name subject kty crv key_size platformManaged metadata basic_constraints ca""",
)
JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.text(max_size=5)
    | st.sampled_from(["RSA", "CN=x", "Self"]),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(MEMBERS),
            inner,
            max_size=4,
        )
    ),
    max_leaves=12,
)


@given(JSON)
def test_arbitrary_json_is_a_policy_or_rejected(document: Any) -> None:
    try:
        policies.parse_document(document)
    except InvalidField as refused:
        assert refused.metadata["field"].startswith("policy")
