"""Certificate, release and rotation policies, JSON Web Keys and key transfer blobs."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable
from typing import Any

import orjson
from joserfc.jwk import ECKey, OctKey, RSAKey

from hsm_pool import limits
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.keys import jwk
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest import key_documents
from hsm_pool.partition.core.certificates import certificate_policy
from hsm_pool.partition.core.keys import key_transfer, release_policy
from hsm_pool.partition.core.objects import rotation
from tests.fuzz.keys import ec_key, rsa_key
from tests.fuzz.target import Parser, Target

_SANS = {
    "dns_names": ["example.test"],
    "emails": ["a@example.test"],
    "upns": ["a@example.test"],
    "ipAddresses": ["192.0.2.1", "2001:db8::1"],
    "uris": ["urn:a"],
}
_POLICY = certificate_policy.parse_document({"x509_props": {"subject": "CN=a, O=b", "sans": _SANS}})
_CERTIFICATE_POLICIES = [
    certificate_policy.as_document(_POLICY),
    {
        "key_props": {"kty": "EC-HSM", "crv": "P-384"},
        "x509_props": {"subject": "CN=a"},
        "issuer": {"name": "Self", "cty": "type", "cert_transparency": True},
        "lifetime_actions": [{"trigger": {"days_before_expiry": 5}, "action": {"action_type": "AutoRenew"}}],
    },
    {"platformManaged": {"certificateUsage": "usage", "metadata": {"sans": _SANS}}},
]
_AUTHORITY = "https://attestation.example.test"
_CONDITIONS = [{"claim": "a.b", "equals": "c"}, {"anyOf": [{"claim": "d", "equals": 1}]}]
_RELEASE_POLICY = {"version": "1.0.0", "anyOf": [{"authority": _AUTHORITY, "allOf": _CONDITIONS}]}
_ROTATION_POLICY = {
    "attributes": {"expiryTime": "P2Y"},
    "lifetimeActions": [
        {"trigger": {"timeAfterCreate": "P90D"}, "action": {"type": "Rotate"}},
        {"trigger": {"timeBeforeExpiry": "P30D"}, "action": {"type": "Notify"}},
    ],
}
_TRANSFER_BLOB = {
    "schema_version": "1.0.0",
    "header": {"kid": f"keys/kek/versions/{'0' * 32}", "alg": "dir", "enc": "CKM_RSA_AES_KEY_WRAP"},
    "ciphertext": "AAAA",
}


def _body(data: bytes) -> dict[str, Any]:
    """Return a request body as the REST API decodes it."""
    with contextlib.suppress(ValueError):
        if isinstance(value := orjson.loads(data), dict):
            return value
    raise InvalidField("the body is not a JSON object", field="")


def _seeds(*documents: object) -> Callable[[], list[bytes]]:
    return lambda: [json.dumps(document).encode() for document in documents]


def _certificate_policy(data: bytes) -> None:
    """An accepted policy is stored as JSON, and must be accepted when it is read again."""
    stored = json.dumps(certificate_policy.as_document(certificate_policy.parse_document(_body(data))))
    try:
        certificate_policy.key_operations(certificate_policy.parse_document(json.loads(stored)))
    except InvalidField as error:
        raise AssertionError("the stored policy is rejected") from error


def _release_policy(data: bytes) -> None:
    release_policy.require(release_policy.parse(data), _AUTHORITY, {"a": {"b": "c"}, "d": 1.0})


def _rotation_policy(data: bytes) -> None:
    rotation.checked(key_documents.rotation_policy(JsonFields(_body(data)), in_vault=True), in_vault=True)


def _json_web_keys() -> list[bytes]:
    keys = (ECKey.import_key(ec_key(0)), OctKey.import_key(bytes(32)), RSAKey.import_key(rsa_key(0)))
    documents = [{**key.as_dict(private=True), "key_ops": ["sign"]} for key in keys]
    return _seeds(*documents, {"keys": documents[:1]})()


def _json_web_key(data: bytes) -> None:
    jwk.operations(data)
    jwk.material(data)


_ERRORS = (InvalidField,)
TARGET = Target(
    "certificate, release and rotation policies; JSON Web Keys",
    [
        Parser("certificate policy", _certificate_policy, _ERRORS, _seeds(*_CERTIFICATE_POLICIES)),
        Parser(
            "certificate policy update",
            lambda data: certificate_policy.apply_changes(_POLICY, _body(data)),
            _ERRORS,
            _seeds(*_CERTIFICATE_POLICIES),
        ),
        Parser(
            "release policy",
            _release_policy,
            (InvalidField, release_policy.PolicyNotMet),
            _seeds(_RELEASE_POLICY),
            limits.RELEASE_POLICY_BYTES_MAX,
        ),
        Parser("rotation policy", _rotation_policy, _ERRORS, _seeds(_ROTATION_POLICY)),
        Parser("JSON Web Key", _json_web_key, _ERRORS, _json_web_keys, fixed_seconds=0.5),
        Parser(
            "key transfer blob", key_transfer.parse, _ERRORS, _seeds(_TRANSFER_BLOB), limits.IMPORT_BYTES_MAX
        ),
    ],
)
