"""Finds what Azure would reject in a policy assignment that this pool can nevertheless enforce."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.resource_manager.policy import assignments, definitions
from hsm_pool.cloud.resource_manager.policy.definitions import REFERENCE_ID
from hsm_pool.common.azure.arm_json import field_at
from hsm_pool.common.json_fields import JsonFields

_LENGTHS_MAX: Final = {"displayName": 128, "description": 512}


def find(documents: DocumentStore, name: str, body: JsonFields) -> Iterator[str]:
    """Yield each unmet requirement of an assignment that ``assignments.build`` has accepted."""
    properties = body.nested("properties")
    if name.endswith((".", " ")):
        yield "the name must not end with a period or space"
    for field, length_max in _LENGTHS_MAX.items():
        text = properties.value.get(field, "")
        if not isinstance(text, str) or len(text) > length_max:
            yield f"{field} must be a string of at most {length_max} characters"
    if "assigned" in str(field_at(body.value, "identity", "type")).lower() and not body.string("location"):
        yield "location is required for an identity"
    if messages := properties.objects("nonComplianceMessages"):
        yield from _in_messages(documents, properties, messages)


def _in_messages(
    documents: DocumentStore, properties: JsonFields, messages: list[JsonFields]
) -> Iterator[str]:
    source = assignments.definition_id(properties)
    members = field_at(documents.get(source.key), "properties", "policyDefinitions") or ()
    is_initiative = source.type.lower() == definitions.INITIATIVE_TYPE.lower()
    if not is_initiative and definitions.built_in(str(source)).target.is_data_plane:
        yield "nonComplianceMessages must not be set for a definition for keys, secrets or certificates"
    if not all(entry.string("message") for entry in messages):
        yield "each item of nonComplianceMessages must have a message"
    references = [entry.string(REFERENCE_ID).lower() for entry in messages]
    if references.count("") > 1:
        yield f"at most one item of nonComplianceMessages may omit {REFERENCE_ID}"
    if not set(references) <= {"", *(member[REFERENCE_ID].lower() for member in members)}:
        yield f"each {REFERENCE_ID} in nonComplianceMessages must name a member of the initiative"
