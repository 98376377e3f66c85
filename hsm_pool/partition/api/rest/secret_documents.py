"""Parses and builds the JSON bodies of secret requests and responses.

Source: Azure Key Vault REST API, Secrets: SecretSetParameters, SecretBundle, DeletedSecretBundle, SecretItem.
"""

from __future__ import annotations

from typing import Any

from hsm_pool.common.json_fields import JsonFields
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.api.rest.key_documents import time_ms
from hsm_pool.partition.core.commands import DeletedKeyReply, VersionReply
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.keys import azure_fields
from hsm_pool.partition.services.keys.key_creation import NewVersion
from hsm_pool.partition.services.keys.keys import KeyChange
from hsm_pool.partition.services.pipeline import values
from hsm_pool.partition.services.pipeline.call import KeyReference


def new_version(secret: KeyReference, body: JsonFields) -> NewVersion:
    """Parse the attributes, tags and content type of a new secret version."""
    attributes = body.nested("attributes")
    enabled = attributes.flag("enabled")
    return NewVersion(
        secret,
        enabled=True if enabled is None else enabled,
        not_before_ms=time_ms(attributes, "nbf") or 0,
        expires_ms=time_ms(attributes, "exp") or 0,
        tags=values.tags(body.string_map("tags") or {}, ObjectKind.SECRET),
        empty_tags=body.string_map("tags") == {},
        content_type=values.content_type(body.string("contentType")),
    )


def change(body: JsonFields) -> KeyChange:
    """Parse the changes in a secret update request."""
    attributes, tags = body.nested("attributes"), body.string_map("tags")
    given = body.value.get("contentType") is not None
    return KeyChange(
        enabled=attributes.flag("enabled"),
        not_before_ms=time_ms(attributes, "nbf"),
        expires_ms=time_ms(attributes, "exp"),
        tags=None if tags is None else values.tags(tags, ObjectKind.SECRET),
        content_type=values.content_type(body.string("contentType")) if given else None,
    )


def bundle(request: RestCall, found: VersionReply | DeletedKeyReply) -> dict[str, Any]:
    """Build the SecretBundle for a secret version, without the secret's value."""
    version = found.version
    name = version.object_id.name
    document = _document(request, found, f"/secrets/{name}/{version.version_id}")
    if found.managed:
        document["kid"] = request.resource(f"/keys/{name}/{version.version_id}")
    if isinstance(found, VersionReply) and found.previous_version_id:
        document["previousVersion"] = found.previous_version_id
    return document


def item(request: RestCall, found: VersionReply | DeletedKeyReply, *, with_version: bool) -> dict[str, Any]:
    """Build a SecretItem for a list response.

    The item's ID includes the secret version only if ``with_version`` is true.
    """
    version = found.version
    name = version.object_id.name
    path = f"/secrets/{name}/{version.version_id}" if with_version else f"/secrets/{name}"
    return _document(request, found, path)


def _document(request: RestCall, found: VersionReply | DeletedKeyReply, path: str) -> dict[str, Any]:
    version = found.version
    document: dict[str, Any] = {
        "id": request.resource(path),
        "attributes": azure_fields.common_attributes(version, found.retention),
    }
    if version.secret.content_type:
        document["contentType"] = version.secret.content_type
    if version.tags or version.empty_tags:
        document["tags"] = dict(version.tags)
    if found.managed:
        document["managed"] = True
    return document
