"""Compares a template's resources with their current state.

Only the fields that the template sets are compared, because a resource also has defaults and computed fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from http import HTTPStatus
from typing import Any

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.deployments.client import Client, with_marks
from hsm_pool.cloud.resource_manager.fields import location_name
from hsm_pool.cloud.templates.placeholders import resolve
from hsm_pool.cloud.templates.resources import Resource
from hsm_pool.cloud.templates.template import Unknown
from hsm_pool.cloud.templates.values import Placeholder, field, is_secure, mark_like, redact


def change(client: Client, resource: Resource, body: Document, *, ids_only: bool) -> Document:
    """Return the change of one resource. ``Deploy`` means that it is written, with an unknown effect."""
    target = resource.id
    result: Document = {"resourceId": str(target), "changeType": "Deploy"}
    if type(location := body.get("location")) is str:
        body = body | {"location": location_name(location)}
    after = {
        "apiVersion": resource.api_version,
        "id": str(target),
        "name": target.name,
        "type": resource.type,
    }
    after |= {name: redact(item) for name, item in body.items() if not is_secure(name)}
    try:
        current = client.get(target, resource.api_version)
    except ApiError as error:
        if error.response.status == HTTPStatus.NOT_FOUND and error.code != "InvalidResourceType":
            return result | {"changeType": "Create"} | ({} if ids_only else {"after": after})
        if error.response.status == HTTPStatus.METHOD_NOT_ALLOWED:  # it can be written, but not read
            return result
        raise
    if ids_only:
        return result
    current = with_marks(current, resolve(body))
    differences = list(_differences(current, body, ""))
    delta = [difference for difference in differences if difference]
    kind = "Modify" if delta else "Deploy" if differences else "NoChange"
    before = {"apiVersion": resource.api_version} | {
        name: redact(item) for name, item in current.items() if not is_secure(name)
    }
    return result | {"changeType": kind, "before": before, "after": after, "delta": delta}


def _differences(current: Any, wanted: Any, path: str) -> Iterator[Document | None]:
    """Yield each changed field, and None for each one that is secure or not known yet."""
    if isinstance(wanted, dict) and isinstance(current, dict | None) and not any(map(is_secure, wanted)):
        for name, item in wanted.items():
            yield from _differences(field(current or {}, name), item, f"{path}.{name}" if path else name)
    elif isinstance(wanted, list) and isinstance(current, list) and len(current) == len(wanted):
        for index, (old, new) in enumerate(zip(current, wanted, strict=True)):
            yield from _differences(old, new, f"{path}[{index}]")
    elif isinstance(wanted, Unknown | Placeholder) or (is_secure(wanted) and not isinstance(wanted, list)):
        yield None
    elif current != wanted and not (current is None and wanted in ("", [])):
        yield {
            "path": path,
            "propertyChangeType": "Create" if current is None else "Modify",
            "before": redact(mark_like(wanted, current)),
            "after": redact(wanted),
        }
