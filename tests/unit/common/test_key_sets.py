"""Every user of a key set names an entry that it cannot use, unless that key has another purpose."""

from __future__ import annotations

import json

import pytest
from joserfc.jwk import ECKey, OKPKey, RSAKey

from hsm_pool.cloud.graph import federation
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField
from hsm_pool.partition.tokens import issuer_keys
from security_domain.encoding import decode, encode

OLD, RSA, EC = (
    key.as_dict(private=False, kid=kid)
    for kid, key in (
        ("old", RSAKey.generate_key(2048)),
        ("new", RSAKey.generate_key(2048)),
        ("new", ECKey.generate_key("P-256")),
    )
)
DAMAGED = [
    *(
        (key | {name: value}, name)
        for key, names in ((RSA, ("kty", "n", "e")), (EC, ("kty", "crv", "x", "y")))
        for name in names
        for value in (None, "", 7, "!")
    ),
    *((RSA | {name: 7}, name) for name in ("kid", "use", "alg", "key_ops")),
    (RSA | {"kty": "rsa"}, "kty"),
    (RSA | {"use": "SIG"}, "use"),
    (RSA | {"e": "Ag"}, "e"),
    (RSA | {"n": RSA["n"][:-40]}, "n"),
    (RSA | {"n": encode((3 * int.from_bytes(decode(RSA["n"]))).to_bytes(257))}, "n"),
    (EC | {"x": EC["y"]}, "x"),
]
OTHER_PURPOSES = [
    RSA | {"use": "enc"},
    RSA | {"key_ops": ["wrapKey"]},
    ECKey.generate_key("P-384").as_dict(private=False),
    OKPKey.generate_key().as_dict(private=False),
]


def content(*keys):
    return json.dumps({"keys": keys}).encode()


def registered(*keys):
    return federation.public_keys(JsonFields({"keys": list(keys)}))


def test_a_damaged_key_is_named_and_the_others_stay_in_use():
    for key, field in DAMAGED:
        assert f"keys[1].{field}" in issuer_keys.error_in(content(OLD, key)), key
        assert list(issuer_keys.parse_key_set(content(OLD, key))) == ["old"]
        with pytest.raises(InvalidField) as raised:
            registered(OLD, key)
        assert raised.value.metadata["field"] == f"keys[1].{field}"


def test_all_damaged_keys_are_named_at_once():
    error = issuer_keys.error_in(content(RSA | {"n": ""}, OLD, EC | {"y": ""}))
    assert "keys[0].n" in error
    assert "keys[2].y" in error


def test_a_key_for_another_purpose_is_no_error():
    assert issuer_keys.error_in(content(OLD, *OTHER_PURPOSES)) == ""
    assert list(issuer_keys.parse_key_set(content(OLD, *OTHER_PURPOSES))) == ["old"]
    assert registered(OLD, *OTHER_PURPOSES) == [OLD]


def test_two_keys_with_one_id_are_named_unless_both_are_used():
    error = issuer_keys.error_in(content(RSA, OLD, OLD | {"kid": "new"}))
    assert "keys[2].kid" in error
    assert "keys[0].kid" in error
    assert issuer_keys.error_in(content(OLD, OLD)) == ""
    assert len(registered(RSA, OLD | {"kid": "new"})) == 2
