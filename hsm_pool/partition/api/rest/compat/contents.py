"""Azure compatibility checks for the request bodies and query parameters of specific operations."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from hsm_pool.common.azure import compat_rules
from hsm_pool.common.azure.placeholder_text import contains_placeholder
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.keys import algorithms
from hsm_pool.errors import InvalidField, PermissionDenied
from hsm_pool.partition.api.rest import key_documents
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.api.rest.compat import grants
from hsm_pool.partition.api.rest.compat.api_versions import ALGORITHMS, check_feature
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.keys import key_transfer
from hsm_pool.partition.core.model import Curve, KeyOperation, KeyType
from hsm_pool.partition.core.objects import rotation
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.pki import certificate_files
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.keys.key_creation import NewKey

Check = Callable[[RestCall, Compatibility], Iterator[Violation]]
"""A function that yields a request's violations of the compatibility rules. If the request is malformed, it
may raise a RequestError; that error is ignored, because the route's handler rejects the request itself.
"""

_IMPORT_KEY_LIFETIME_MS: Final = 48 * 3600 * 1000
_ROTATION_LEAD_DAYS_MIN: Final = 7
_RELEASE_ERROR: Final = "AKV.SKR.1001:"
_CBC: Final = frozenset(name for name in algorithms.names(KeyOperation.ENCRYPT) if "CBC" in name)
CHECKED_ALGORITHMS: Final = _CBC | frozenset(ALGORITHMS)
"""The algorithms for which ``check_algorithm`` can find a violation."""


def check_algorithm(request: RestCall) -> Iterator[Violation]:
    """Yield the violations of a cryptographic operation that has succeeded."""
    algorithm = request.call.record.algorithm
    if algorithm in ALGORITHMS:
        yield from check_feature(request.api_version, algorithm, ALGORITHMS[algorithm])
    if algorithm in _CBC and not request.fields().string("iv"):
        yield Violation(compat_rules.CBC_IV, f"encrypted with {algorithm} without an iv")


def _new_key(request: RestCall, compatibility: Compatibility) -> Iterator[Violation]:
    body, version = request.fields(), request.api_version
    key_type = (body.string("kty") or body.nested("key").string("kty")).upper().removesuffix("-HSM")
    attributes = body.nested("attributes")
    if attributes.flag("exportable") or body.nested("release_policy").value:
        yield from check_feature(version, "key release", "7.3", _RELEASE_ERROR)
    if attributes.nested("external_key").value:
        yield from check_feature(version, "an external key", "2026-01-01-preview")
    if key_type == "AKP":
        yield from check_feature(version, "the key type AKP", "2026-05-01-preview")
    if not request.call.vault:
        return
    yield from check_vault_key(compatibility, request.select_object().object_id, body)
    if blob := body.nested("key").base64url("key_hsm"):
        yield from _key_exchange_key(request, compatibility, key_transfer.parse(blob))


def check_vault_key(compatibility: Compatibility, key: ObjectId, body: JsonFields) -> Iterator[Violation]:
    """Yield the violations of a new key whose type or exportability its vault would not offer in Azure."""
    key_type = (body.string("kty") or body.nested("key").string("kty")).upper()
    if key_documents.requests_hsm_key(body):
        yield from _hsm_key(compatibility, key)
    elif key_type in {"OCT", "AKP"}:
        message = f"created {key.label} as a software key of type {'oct' if key_type == 'OCT' else key_type}"
        yield Violation(compat_rules.VAULT_KEY_TYPES, message)
    if KeyOperation.SECURE_UNWRAP_KEY in key_documents.key_operations(body, in_vault=True):
        yield Violation(compat_rules.VAULT_SECURE_WRAP, f"created {key.label} with secureUnwrapKey")
    if body.nested("attributes").flag("exportable") and _is_standard(compatibility, key.vault):
        message = f"created {key.label} as exportable in a standard vault"
        yield Violation(compat_rules.STANDARD_SKU, message, azure_text=_RELEASE_ERROR)


def _hsm_key(compatibility: Compatibility, key: ObjectId) -> Iterator[Violation]:
    if _is_standard(compatibility, key.vault):
        message = f"requested HSM protection for {key.label} in a standard vault"
        yield Violation(compat_rules.STANDARD_SKU, message, 403, "Forbidden", "HardwareKeysNotSupported")


def _is_standard(compatibility: Compatibility, name: str) -> bool:
    """Return whether a vault has the standard SKU. A vault without a SKU has none of its restrictions."""
    vault = compatibility.stored_vault(name)
    resource = JsonFields(json.loads(vault.resource) if vault and vault.resource else {})
    return resource.nested("properties").nested("sku").string("name").lower() == "standard"


def _key_exchange_key(
    request: RestCall, compatibility: Compatibility, blob: key_transfer.KeyTransferBlob
) -> Iterator[Violation]:
    object_id = ObjectId(request.call.vault, ObjectKind.KEY, blob.key_id)
    key = compatibility.stored_version(object_id, blob.version_id)
    if key and not key.expires_ms and key.created_ms + _IMPORT_KEY_LIFETIME_MS <= compatibility.now_ms():
        compatibility.authorize(request.call, request.select_object()._replace(object_id=object_id))
        message = f"imported a key with {object_id.label}, which is more than 48 hours old"
        yield Violation(compat_rules.IMPORT_KEY_EXPIRY, message, 403, "Forbidden")


def check_declared_type(
    request: RestCall, compatibility: Compatibility, declared: JsonFields, key_type: KeyType, curve: Curve
) -> None:
    """Compare a request's ``kty`` and ``crv`` with the key in its transfer blob.

    This is not one of ``CHECKS``, because only the handler decrypts the blob.
    """
    with suppress(InvalidField):  # an unknown name does not match either
        type_matches = not declared.string("kty") or key_documents.key_type(declared) is key_type
        curve_matches = not declared.string("crv") or key_documents.curve(declared, key_type) is curve
        if type_matches and curve_matches:
            return
    key = request.select_object().object_id
    actual = f"{key_type.azure_name} {curve.azure_name}".rstrip()
    message = f"declared the wrong kty or crv for {key.label}, which is an {actual} key"
    report(request, compatibility, Violation(compat_rules.IMPORT_KEY_TYPE, message))


def report(request: RestCall, compatibility: Compatibility, violation: Violation) -> None:
    """Record a violation that a handler has found, and raise its error if the rule is enforced."""
    user_agent = request.http.headers.get("user-agent", "")
    compatibility.record(violation.rule, request.call.vault, violation.message, user_agent)
    if compatibility.enforces(violation.rule):
        raise violation.error()


def missing_field(name: str) -> Violation:
    return Violation(compat_rules.REQUIRED_FIELDS, f"omitted the required field {name}")


def _ekm_update(request: RestCall, _: Compatibility) -> Iterator[Violation]:
    body = request.fields()
    yield from (missing_field(name) for name in ("host", "server_ca_certificates") if name not in body)


def with_import_key_expiry(new: NewKey, compatibility: Compatibility) -> NewKey:
    """If enforced, give a vault's new key exchange key Azure's default expiry date, unless it has one.

    Such a key has the ``import`` operation, and is used to import other keys (bring your own key).
    """
    needs_expiry = (
        new.key.object_id.vault
        and KeyOperation.IMPORT in new.key_operations
        and not new.attributes.expires_ms
    )
    if needs_expiry and compatibility.enforces(compat_rules.IMPORT_KEY_EXPIRY):
        expires_ms = max(compatibility.now_ms(), new.attributes.not_before_ms or 0) + _IMPORT_KEY_LIFETIME_MS
        return replace(new, attributes=replace(new.attributes, expires_ms=expires_ms))
    return new


def _rotation_policy(request: RestCall, _: Compatibility) -> Iterator[Violation]:
    if request.call.vault:
        yield from check_rotation_policy(request.select_object().object_id, request.fields())


def check_rotation_policy(key: ObjectId, policy: JsonFields) -> Iterator[Violation]:
    """Yield a violation if a vault's key would rotate too shortly before it expires."""
    before = key_documents.rotation_policy(policy, in_vault=True).time_before_expiry
    if before and rotation.duration_days(before, "") < _ROTATION_LEAD_DAYS_MIN:
        yield Violation(
            compat_rules.ROTATION_LEAD_TIME, f"set {key.label} to rotate {before} before it expires"
        )


def _secret_format(request: RestCall, _: Compatibility) -> Iterator[Violation]:
    if request.parameter("outContentType"):
        yield from check_feature(request.api_version, "outContentType", "2025-06-01-preview")


def _certificate(request: RestCall, compatibility: Compatibility) -> Iterator[Violation]:
    body, version = request.fields(), request.api_version
    policy = body if request.path.endswith("/policy") else body.nested("policy")
    if body.flag("preserveCertOrder"):
        yield from check_feature(version, "preserveCertOrder", "7.6")
    names = policy.nested("x509_props").nested("sans")
    if names.value.get("ipAddresses") or names.value.get("uris"):
        yield from check_feature(version, "an IP address or URI as a subject name", "2025-06-01-preview")
    if policy.nested("key_props").string("kty").upper().endswith("-HSM"):
        yield from _hsm_key(compatibility, request.select_object(ObjectKind.CERTIFICATE).object_id)


def _imported_certificate(request: RestCall, compatibility: Compatibility) -> Iterator[Violation]:
    yield from _certificate(request, compatibility)
    if certificate_files.has_traditional_key(request.fields().string("value")):
        label = request.select_object(ObjectKind.CERTIFICATE).object_id.label
        yield Violation(compat_rules.PEM_PKCS8, f"imported {label} with a PKCS #1 or SEC 1 private key")


def _role_assignment(request: RestCall, compatibility: Compatibility) -> Iterator[Violation]:
    yield from grants.check_assignee(request, compatibility)
    if contains_placeholder(request.fields().nested("properties").string("principalId")):
        # For any violation, the guard denies a caller whose role is limited to one key. A notice must not.
        with suppress(PermissionDenied):
            compatibility.authorize(request.call)
            yield Violation(compat_rules.PLACEHOLDER, "assigned a Managed HSM's role to a placeholder", 0)


def _role_definition(request: RestCall, _: Compatibility) -> Iterator[Violation]:
    for permission in request.fields().nested("properties").objects("permissions"):
        for name in (
            *(permission.strings("dataActions") or ()),
            *(permission.strings("notDataActions") or ()),
        ):
            if action := roles.FORMER_NAMES.get(name.removeprefix(roles.PREFIX)):
                yield Violation(
                    compat_rules.DATA_ACTION, f"defined a role with {name}, not {action.full_name}"
                )


CHECKS: Final[Mapping[str, Check]] = {
    "CreateKey": _new_key,
    "ImportKey": _new_key,
    "UpdateKeyRotationPolicy": _rotation_policy,
    "GetSecret": _secret_format,
    "CreateCertificate": _certificate,
    "UpdateCertificate": _certificate,
    "UpdateCertificatePolicy": _certificate,
    "MergeCertificate": _certificate,
    "ImportCertificate": _imported_certificate,
    "CreateRoleAssignment": _role_assignment,
    "CreateRoleDefinition": _role_definition,
    "UpdateEkmConnection": _ekm_update,
}
"""The compatibility check for each data plane operation, by operation name. Other operations have no check.
"""
