"""Converts between the data plane's JSON and Resource Manager's JSON for secrets and keys.

Source: Azure Key Vault management API: Secret, Key, ManagedHsmKey and their request parameters.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Final

from hsm_pool.common.azure.request_schema import Schema
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest import key_documents, restrictions, secret_documents, spelling
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.api.rest.object_documents import tags_field
from hsm_pool.partition.api.rest.object_fields import SECRET_PROPERTIES, VALIDITY
from hsm_pool.partition.core.commands import Attributes, VersionReply
from hsm_pool.partition.core.model import KeyType, ObjectVersion, RotationPolicy
from hsm_pool.partition.services.keys import azure_fields
from hsm_pool.partition.services.pipeline.call import ObjectReference
from hsm_pool.partition.services.vaults.secrets import NewSecret

_ENVELOPE: Final = ("id", "name", "type", "location", "tags")
_SECRET: Final = Schema(
    *_ENVELOPE, properties=Schema("value", *SECRET_PROPERTIES, attributes=Schema(*VALIDITY))
)
_KEY: Final = Schema(
    *_ENVELOPE,
    properties=Schema(
        *("kty", "keySize", "curveName", "keyOps"),
        attributes=Schema(*VALIDITY, "exportable"),
        rotationPolicy=restrictions.ROTATION_POLICY,
        release_policy=restrictions.RELEASE_POLICY,
    ),
)
_KEY_FIELDS: Final = {"key_size": "keySize", "crv": "curveName", "key_ops": "keyOps"}
"""The Resource Manager names of the fields that the data plane names differently."""
_NO_SIZE: Final = -1
"""The ``keySize`` with which templates ask for the default."""


@dataclass(frozen=True, slots=True)
class Parent:
    resource_id: str
    type: str
    url: str
    """The data plane's URL, with a trailing slash."""
    location: str = ""


def secret_body(request: RestCall) -> JsonFields:
    """Return the body of a request for a secret in the data plane's form."""
    body = request.fields(_SECRET)
    return JsonFields({**body.nested("properties").value, "tags": body.string_map("tags")}, "properties")


def patched_secret(secret: ObjectReference, body: JsonFields, latest: ObjectVersion) -> NewSecret:
    """Describe a new version that has the latest version's metadata, except where ``body`` changes it."""
    given, change = secret_documents.parse_update(body)
    attributes = Attributes(
        enabled=latest.enabled if given.enabled is None else given.enabled,
        not_before_ms=given.not_before_ms or latest.not_before_ms,
        expires_ms=given.expires_ms or latest.expires_ms,
        tags=(latest.tags if given.tags is None else given.tags) or None,
    )
    return NewSecret(secret, attributes, replace(latest.secret.properties, **change.properties))


def key_body(request: RestCall) -> JsonFields:
    """Return the body of a request for a key in the data plane's form, with ``rotationPolicy`` added."""
    body = request.fields(_KEY)
    properties = body.nested("properties")
    names = ("kty", "attributes", "release_policy", "rotationPolicy")
    fields = {name: properties.value.get(name) for name in names}
    fields |= {name: properties.value.get(given) for name, given in _KEY_FIELDS.items()}
    if fields["key_size"] == _NO_SIZE:
        del fields["key_size"]
    return JsonFields(spelling.normalize({**fields, "tags": body.string_map("tags")}), "properties")


@contextmanager
def resource_field_names() -> Iterator[None]:
    """Make the errors of the data plane's key parsers name the fields that the client sent."""
    try:
        yield
    except InvalidField as error:
        message, field = error.message, error.metadata.get("field", "")
        for name, given in _KEY_FIELDS.items():
            message, field = message.replace(name, given), field.replace(name, given)
        raise InvalidField(message, field=field) from None


def rotation_policy(body: JsonFields, *, in_vault: bool) -> RotationPolicy | None:
    """Parse the rotation policy in the result of :func:`key_body`. An empty policy is no policy."""
    policy = body.nested("rotationPolicy")
    is_empty = not (policy.objects("lifetimeActions") or policy.nested("attributes").string("expiryTime"))
    return None if is_empty else key_documents.rotation_policy(policy, in_vault=in_vault)


def secret(parent: Parent, found: VersionReply) -> dict[str, Any]:
    """Build the Secret resource, which never contains the value."""
    version = found.version
    attributes = azure_fields.common_attributes(version, found.retention)
    properties = {
        **secret_documents.property_fields(version.secret.properties),
        "attributes": {name: value for name, value in attributes.items() if not name.startswith("recover")},
    }
    return _resource(parent, version, properties)


def key(
    parent: Parent, found: VersionReply, policy: Mapping[str, Any] | None = None, *, as_version: bool = False
) -> dict[str, Any]:
    """Build the Key resource. ``policy`` is the key's rotation policy in the data plane's JSON."""
    version, payload = found.version, found.version.key
    properties: dict[str, Any] = {
        "attributes": azure_fields.attributes(version, found.retention),
        "kty": payload.key_type.azure_name + ("" if payload.software else "-HSM"),
        "keyOps": [operation.azure_name for operation in payload.key_operations],
    }
    if payload.key_type is KeyType.EC:
        properties["curveName"] = payload.curve.azure_name
    else:
        properties["keySize"] = payload.size_bits
    if payload.release_policy:
        properties["release_policy"] = azure_fields.release_policy(payload.release_policy)
    if policy:
        actions = [
            {**action, "action": {"type": action["action"]["type"].lower()}}
            for action in policy["lifetimeActions"]
        ]
        properties["rotationPolicy"] = {"attributes": policy["attributes"], "lifetimeActions": actions}
    document = _resource(parent, version, properties)
    if as_version:
        document["id"] += f"/versions/{version.version_id}"
        document["type"] += "/versions"
        document["name"] = version.version_id
    return document


def _resource(parent: Parent, version: ObjectVersion, properties: Mapping[str, Any]) -> dict[str, Any]:
    kind, name = version.object_id.kind, version.object_id.name
    uri = f"{parent.url}{kind.value}/{name}"
    return {
        "id": f"{parent.resource_id}/{kind.value}/{name}",
        "name": name,
        "type": f"{parent.type}/{kind.value}",
        **({"location": parent.location} if parent.location else {}),
        **tags_field(version),
        "properties": {
            **properties,
            f"{kind.noun}Uri": uri,
            f"{kind.noun}UriWithVersion": f"{uri}/{version.version_id}",
        },
    }
