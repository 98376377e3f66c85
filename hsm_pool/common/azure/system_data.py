"""The ``systemData`` field of a vault or Managed HSM, which says who created it and who last changed it.

Source: Azure Resource Manager's common types, systemData.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

FIELD: Final = "systemData"
"""The name of the field, in responses and in a resource's stored settings."""


def after_write(stored: Mapping[str, Any], *, author: str, time: str, creates: bool) -> dict[str, str]:
    """Return the value to store after a PUT or PATCH request. ``stored`` is the resource's settings."""
    changed = {**stored.get(FIELD, {}), "lastModifiedBy": author, "lastModifiedAt": time}
    if creates:
        changed["createdBy"] = author
    return changed


def document(stored: Mapping[str, Any], created_at: str) -> dict[str, str]:
    """Build the field for a response. It omits an author that was not recorded."""
    fields = {"createdAt": created_at, "lastModifiedAt": created_at, **stored.get(FIELD, {})}
    for name in ("createdBy", "lastModifiedBy"):
        if name in fields:
            fields[f"{name}Type"] = "Application"  # the simulator has no users
    return fields
