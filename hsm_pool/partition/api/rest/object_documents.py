"""Parses and builds the JSON fields that keys, secrets and certificates have in common."""

from __future__ import annotations

from hsm_pool.common.json_fields import JsonFields
from hsm_pool.partition.core.commands import Attributes
from hsm_pool.partition.core.model import ObjectVersion
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.pipeline import values


def parse_attributes(body: JsonFields, kind: ObjectKind) -> Attributes:
    attributes = body.nested("attributes")
    return Attributes(
        enabled=attributes.flag("enabled"),
        not_before_ms=_time_ms(attributes, "nbf"),
        expires_ms=_time_ms(attributes, "exp"),
        tags=parse_tags(body, kind),
    )


def parse_tags(body: JsonFields, kind: ObjectKind) -> dict[str, str] | None:
    tags = body.string_map("tags")
    return None if tags is None else values.tags(tags, kind)


def tags_field(version: ObjectVersion) -> dict[str, dict[str, str]]:
    """Return the ``tags`` field of a response, or no field if the caller never set tags."""
    return {"tags": dict(version.tags)} if version.tags or version.empty_tags else {}


def _time_ms(attributes: JsonFields, name: str) -> int | None:
    """Convert a Unix time in seconds to milliseconds. Return None if it is absent or zero."""
    seconds = attributes.number(name)
    return values.time_ms(seconds * 1000, name) if seconds else None
