"""Parses and builds the JSON bodies of secret requests and responses.

Source: Azure Key Vault REST API, Secrets: SecretSetParameters, SecretBundle, DeletedSecretBundle, SecretItem.
"""

from __future__ import annotations

from typing import Any

from hsm_pool.common.azure.secret_properties import PROPERTIES, SecretProperties
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.api.rest.object_documents import parse_attributes, tags_field
from hsm_pool.partition.core.commands import (
    Attributes,
    DeletedObjectReply,
    SecretChange,
    VersionReply,
)
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.keys import azure_fields
from hsm_pool.partition.services.pipeline.call import ObjectReference
from hsm_pool.partition.services.vaults.secrets import NewSecret


def new_version(secret: ObjectReference, body: JsonFields) -> NewSecret:
    attributes, change = parse_update(body)
    return NewSecret(secret, attributes, SecretProperties(**change.properties))


def parse_update(body: JsonFields) -> tuple[Attributes, SecretChange]:
    attributes = parse_attributes(body, ObjectKind.SECRET)
    properties = {
        declared.name: declared.validate(body.string(declared.rest_name))
        for declared in PROPERTIES
        if declared.rest_name in body
    }
    return attributes, SecretChange(properties)


def property_fields(properties: SecretProperties) -> dict[str, str]:
    return {declared.rest_name: value for declared in PROPERTIES if (value := declared.read(properties))}


def bundle(request: RestCall, found: VersionReply | DeletedObjectReply) -> dict[str, Any]:
    """Build the SecretBundle for a secret version, without the secret's value."""
    version = found.version
    name = version.object_id.name
    document = _document(request, found, f"/secrets/{name}/{version.version_id}")
    if found.managed:
        document["kid"] = request.resource(f"/keys/{name}/{version.version_id}")
    if isinstance(found, VersionReply) and found.previous_version_id:
        document["previousVersion"] = found.previous_version_id
    return document


def item(
    request: RestCall, found: VersionReply | DeletedObjectReply, *, with_version: bool
) -> dict[str, Any]:
    """Build a SecretItem for a list response."""
    version = found.version
    name = version.object_id.name
    path = f"/secrets/{name}/{version.version_id}" if with_version else f"/secrets/{name}"
    return _document(request, found, path)


def _document(request: RestCall, found: VersionReply | DeletedObjectReply, path: str) -> dict[str, Any]:
    version = found.version
    document: dict[str, Any] = {
        "id": request.resource(path),
        "attributes": azure_fields.common_attributes(version, found.retention),
        **property_fields(version.secret.properties),
    }
    document |= tags_field(version)
    if found.managed:
        document["managed"] = True
    return document
