"""The boundaries of each built-in policy definition, and the validation of parameters."""

import json
from collections import Counter

import pytest

from hsm_pool.cloud.resource_manager.policy_catalog import DEFINITIONS, LANDING_ZONE
from hsm_pool.common.azure.azure_policy.model import (
    AssignedRule,
    ObjectFacts,
    ParameterError,
    ResourceFacts,
    Target,
    evaluate,
)

NOW, DAY = 1_800_000_000_000, 86_400_000
CREATED = NOW - 10 * DAY
BY_PREFIX = {name[:8]: definition for name, definition in DEFINITIONS.items()}
RECOVER = {"createMode": "Recover"}
PROTECTED = {"enableSoftDelete": True, "enablePurgeProtection": True}
PRIVATE = {"publicNetworkAccess": "disabled"}
OLD_API = {"api_version": "2021-04-01-preview"}


def each(field, *values, **others):
    return [{field: value, **others} for value in values]


def firewall(*rules):
    return {"networkAcls": {"defaultAction": "Deny", "ipRules": each("value", *rules)}}


def connections(*states):
    properties = each("privateLinkServiceConnectionState", *each("status", *states))
    return {"privateEndpointConnections": each("properties", *properties)}


# Definitions, parameters, compliant cases, violating cases.
CASES = [
    ("75262d3e", {}, each("content_type", "text/plain"), [{}]),
    ("98728c90 152b15f7 1d478a74", {}, each("expires_ms", 0, NOW), [{}]),
    (
        "b0eb591a 5ff38825 ad27588c",
        {"minimumDaysBeforeExpiration": 1},
        each("expires_ms", None, NOW + DAY),
        each("expires_ms", NOW + DAY - 1),
    ),
    ("f772fb64", {"daysToExpire": 1}, each("expires_ms", None, NOW + DAY + 1), each("expires_ms", NOW + DAY)),
    (
        "342e8053 49a22571",
        {"maximumValidityInDays": 1},
        each("expires_ms", CREATED + DAY),
        each("expires_ms", None, CREATED + DAY + 1, 2**63, not_before_ms=NOW),
    ),
    (
        "e8d99835 c26e4b24",
        {"maximumValidityInDays": 10},
        [{}, {"created_ms": 1, "not_before_ms": CREATED}],
        [{"created_ms": CREATED - 1}, {"not_before_ms": CREATED - 1}],
    ),
    (
        "d8cf8476",
        {"maximumDaysToRotate": 10},
        each("scheduled_rotation_ms", NOW),
        each("scheduled_rotation_ms", None, NOW + 1),
    ),
    (
        "75c4f823 1151cede 1fd3b2cc",
        {"allowedKeyTypes": ["EC-HSM"]},
        each("key_type", "EC-HSM", "ec-hsm"),
        each("key_type", None, "EC", "RSA-HSM"),
    ),
    ("587c79fe", {}, each("key_type", "RSA-HSM", "EC-HSM"), each("key_type", "RSA", "EC", "oct-HSM")),
    (
        "ff25f3c8 bd78111f e58fd0c1",
        {"allowedECNames": ["P-256"]},
        [{"key_type": "RSA"}, {"key_type": "EC", "curve": "P-256"}],
        each("key_type", "EC", "EC-HSM", curve="P-256K"),
    ),
    (
        "82067dbb cee51871 86810a98",
        {"minimumRSAKeySize": 3072},
        [*each("key_size", None, 3072, key_type="RSA"), {"key_type": "EC", "key_size": 256}],
        each("key_type", "RSA", "RSA-HSM", key_size=3071),
    ),
    (
        "fa85a975",
        {"minimumOCTKeySize": 512},
        [{"key_type": "oct-HSM", "key_size": 512}, {"key_type": "EC-HSM", "key_size": 256}],
        [{"key_type": "oct-HSM", "key_size": 256}],
    ),
    ("0a075868", {}, each("validity_months", None, 12), each("validity_months", 13)),
    (
        "12ef42cb",
        {"maximumPercentageLife": 80, "minimumDaysBeforeExpiry": 30},
        [{}, {"lifetime_percentage": 80}, {"days_before_expiry": 30}],
        [{"lifetime_percentage": 81}, {"days_before_expiry": 29}],
    ),
    ("8e826246", {}, each("issuer_name", "digicert", "GlobalSign"), each("issuer_name", None, "Self")),
    (
        "a22f4a40",
        {"caCommonName": "Root"},
        each("issuer_common_name", "Our ROOT CA"),
        each("issuer_common_name", None, "Roo"),
    ),
    (
        "d3e82b87",
        {"caCommonNames": ["X1", "X2"]},
        each("issuer_common_name", "Root X2"),
        each("issuer_common_name", None, "X3"),
    ),
    ("1e66c121", {}, [RECOVER, PROTECTED, {"ENABLESOFTDELETE": "True"}], [{}, {"enableSoftDelete": False}]),
    (
        "0b60c0b2",
        {},
        [RECOVER, PROTECTED, {"enablePurgeProtection": True, "api_version": "2019-09-01"}],
        [
            {"enableSoftDelete": True},
            PROTECTED | {"enableSoftDelete": False},
            {"enablePurgeProtection": True, "api_version": "2018-02-14"},
        ],
    ),
    ("c39ba22d", {}, [PROTECTED], [RECOVER, {"enableSoftDelete": True}, {"enablePurgeProtection": True}]),
    ("12d4fa5e", {}, [RECOVER, {"enableRbacAuthorization": True}], [{}, {"enableRbacAuthorization": False}]),
    ("405c5871", {}, [RECOVER, PRIVATE], [{}, firewall(), PRIVATE | OLD_API]),
    ("19ea9d63", {}, [RECOVER, firewall()], [{}, PRIVATE, {"networkAcls": "Deny"}]),
    (
        "55615ac9",
        {"allowedIPAddresses": ["192.0.2.1"]},
        [RECOVER, PRIVATE, firewall("192.0.2.2")],
        [{}, PRIVATE | OLD_API],
    ),
    (
        "55615ac9",
        {"restrictIPAddresses": "Yes", "allowedIPAddresses": ["192.0.2.0/25"]},
        [firewall(), firewall("192.0.2.127", "192.0.2.0/25")],
        [firewall("192.0.2.1", "192.0.2.128"), firewall("192.0.2.0/24"), firewall(None)],
    ),
    (
        "55615ac9",
        {"restrictIPAddresses": "Yes", "forbiddenIPAddresses": ["192.0.2.1-192.0.2.9"]},
        [firewall("192.0.2.10"), firewall("192.0.2.0/24")],
        [firewall("192.0.2.10", "192.0.2.9")],
    ),
    ("a6abeaec 59fee2f4", {}, [connections("Pending", "Approved")], [{}, connections("Pending")]),
    ("5f0bc445", {}, [connections("Pending")], [{}, connections(), {"privateEndpointConnections": 1}]),
]


def violations(rule, fields):
    target = rule.definition.target
    if target.is_data_plane:
        facts = ObjectFacts(target, **{"created_ms": CREATED} | fields)
    else:
        facts = ResourceFacts(target, fields, fields.get("api_version", "2021-06-01-preview"))
    return evaluate([rule], facts, NOW)


@pytest.mark.parametrize("prefix", BY_PREFIX)
def test_each_definition_at_its_boundaries(prefix):
    cases = [case for prefixes, *case in CASES if prefix in prefixes]
    assert cases
    for values, compliant, violating in cases:
        rule = BY_PREFIX[prefix].assign("a", values)
        assert [fields for fields in compliant + violating if violations(rule, fields)] == violating
        assert AssignedRule.from_json(json.loads(json.dumps(rule.to_json())), DEFINITIONS) == rule


def test_a_violation_names_the_assignment_the_definition_and_both_values():
    rule = BY_PREFIX["342e8053"].assign("/policyAssignments/short", {"MaximumValidityInDays": 9})
    assert str(*violations(rule, {"expires_ms": NOW})) == (
        "Assignment 'short', definition 'Secrets should have the specified maximum validity period' "
        "(342e8053-e12e-4c44-be01-c3c2f318400f): attributes.expiresOn must be at most 9 days after creation, "
        'but is "2027-01-15T08:00:00Z".'
    )


def test_only_an_enforced_deny_effect_denies():
    definition = BY_PREFIX["8e826246"]
    assert definition.assign("a", {"effect": "deny"}).denies
    assert not definition.assign("a", {"effect": "Deny"}, enforced=False).denies
    assert not definition.assign("a", {}).denies
    assert not BY_PREFIX["a6abeaec"].assign("a", {"effect": "Deny"}).denies  # it uses audit_effect


def test_disabled_rules_and_rules_for_other_types_do_not_apply():
    definition = BY_PREFIX["152b15f7"]
    assert not violations(definition.assign("a", {"effect": "Disabled"}), {})
    assert not evaluate([definition.assign("a", {})], ObjectFacts(Target.HSM_KEY, NOW), NOW)


@pytest.mark.parametrize(
    ("prefix", "values", "code"),
    [
        ("75262d3e", {"effect": "deny"}, "PolicyParameterValueNotAllowed"),
        ("75262d3e", {"efect": "Deny"}, "UndefinedPolicyParameter"),
        ("75262d3e", {"effect": "Deny", "Effect": "Audit"}, "InvalidPolicyParameters"),
        ("d8cf8476", {"effect": "Deny", "maximumDaysToRotate": 1}, "PolicyParameterValueNotAllowed"),
        ("f772fb64", {}, "MissingPolicyParameter"),
        *(("f772fb64", {"daysToExpire": days}, "InvalidPolicyParameterType") for days in ("1", True, 2**31)),
        ("75c4f823", {"allowedKeyTypes": "RSA"}, "InvalidPolicyParameterType"),
        ("75c4f823", {"allowedKeyTypes": ["oct"]}, "PolicyParameterValueNotAllowed"),
        ("d3e82b87", {"caCommonNames": [None]}, "InvalidPolicyParameterType"),
        ("d3e82b87", {"caCommonNames": ["a"] * 1001}, "InvalidPolicyParameterType"),
        ("55615ac9", {"allowedIPAddresses": ["192.0.2.9-192.0.2.1"]}, "PolicyParameterValueNotAllowed"),
    ],
)
def test_invalid_parameters_are_rejected(prefix, values, code):
    with pytest.raises(ParameterError) as raised:
        BY_PREFIX[prefix].assign("a", values)
    assert raised.value.code == code


@pytest.mark.parametrize("change", [{"definition": "other"}, {"enforced": "false"}, {"overrides": []}])
def test_a_malformed_rule_is_rejected(change):
    with pytest.raises(ValueError, match="policy"):
        AssignedRule.from_json(BY_PREFIX["75262d3e"].assign("a", {}).to_json() | change, DEFINITIONS)


def test_the_landing_zone_has_its_published_effects():
    effects = Counter(definition.assign("a", values).effect for definition, values in LANDING_ZONE)
    assert effects == {"Deny": 18, "Audit": 6, "Disabled": 5}
