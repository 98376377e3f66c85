"""Computes what Azure would add to a recorded resource, from the table in ``recorded_types.yaml``."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from string import Template
from typing import Any, Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION
from hsm_pool.common.azure import placeholder_text
from hsm_pool.common.azure.arm_json import field_at, spelling
from hsm_pool.common.azure.resource_ids import ResourceId, contains

_ANY_NAME: Final = "*"


@dataclass(frozen=True, slots=True)
class Row:
    """The table's header describes the fields."""

    properties: Document = field(default_factory=dict)
    instances: Mapping[str, Document] = field(default_factory=dict)
    actions: Mapping[str, Document] = field(default_factory=dict)
    actions_by_kind: Mapping[str, Document] = field(default_factory=dict)
    singleton: Document | None = None
    deleted_as: str = ""
    omitted: Document = field(default_factory=dict)
    id_type: str = ""
    unique: bool = False


@dataclass(frozen=True, slots=True)
class Table:
    types: Mapping[str, Row]
    """By full type, in lowercase."""
    keys: Document
    ignored_actions: list[str]
    statuses: Mapping[str, Mapping[int, list[str]]]
    namespaces: list[str]
    runtimes: Document
    roles: Mapping[str, str]


@cache
def table() -> Table:
    import yaml

    data = yaml.safe_load(Path(__file__).with_suffix(".yaml").read_bytes())
    types = {_full_name(name).lower(): Row(**fields) for name, fields in data.pop("types").items()}
    namespaces = list(map(_full_name, data.pop("namespaces")))
    return Table(types=types, namespaces=namespaces, **data)


def row(target: ResourceId) -> Row:
    return table().types.get(target.type.lower()) or Row()


def with_computed(resource: Document) -> Document:
    """Return a resource with the computed properties that it does not already have."""
    target = ResourceId.parse(resource["id"])
    properties = resource.get("properties", {})
    location = resource.get("location", DEFAULT_LOCATION)
    for name, default in row(target).properties.items():  # a property can copy an earlier one
        properties = _Expander(target, properties, location).fill(properties, {name: default})
    if kind := row(target).id_type:
        resource = resource | {"id": str(target.parent.child(kind, target.name))}
    omitted = row(target).omitted.items()
    properties = dict(item for item in properties.items() if item not in omitted)
    return dict(item for item in resource.items() if item not in omitted) | {"properties": properties}


def default_names(collection: ResourceId) -> list[str]:
    return [name for name in row(collection).instances if name != _ANY_NAME]


def default_child(target: ResourceId, parent: Document, given: Document | None = None) -> Document | None:
    """Return a child that Azure creates with its parent, or None. ``given`` overrides its properties."""
    instances = row(target).instances
    defaults = instances.get(spelling(instances, target.name), instances.get(_ANY_NAME))
    if defaults is None:
        return None
    properties = _Expander(target, parent.get("properties")).fill(given or {}, defaults)
    return {"id": str(target), "name": target.name, "type": target.type, "properties": properties}


def action_result(target: ResourceId, action: str, kind: str = "") -> Document | None:
    """Return the result of a POST action on a resource, or None if the action is not served."""
    result = field_at(row(target).actions_by_kind, kind, action) or field_at(row(target).actions, action)
    if result is None and action.lower().startswith("list"):
        result = table().keys
    if result is None:
        return {} if action.lower() in table().ignored_actions else None
    return dict(_Expander(target).expand(result))


def status(method: str, target: ResourceId) -> int:
    """Return the status of a successful request. Clients often reject 201, but rarely 200."""
    for code, names in table().statuses.get(method, {}).items():
        if any(contains(_full_name(name).lower(), target.type.lower()) for name in names):
            return code
    return 200


def _full_name(name: str) -> str:
    return name if "." in name else f"Microsoft.{name}"


@dataclass(frozen=True, slots=True)
class _Expander:
    """Evaluates the table's values for one resource. A request's own values are never expanded."""

    target: ResourceId
    source: Document | None = None
    location: str = DEFAULT_LOCATION
    index: int = 0
    """Gives each item of a list its own placeholders."""

    def fill(self, given: Any, defaults: Document) -> Any:
        if isinstance(given, list):
            return [replace(self, index=index).fill(item, defaults) for index, item in enumerate(given)]
        if not isinstance(given, dict):
            return given
        result = dict(given)
        for key, default in defaults.items():
            name = spelling(given, key.removesuffix("?"))
            if given.get(name) not in (None, ""):
                if isinstance(default, dict):
                    result[name] = self.fill(given[name], default)
            elif not key.endswith("?") and (value := self.expand(default)) is not None:
                result[name] = value
        return result

    def expand(self, value: Any) -> Any:
        match value:
            case {"$base64": text}:
                return base64.b64encode(self.expand(text).encode()).decode()
            case dict():
                return self.fill({}, value)
            case list():
                return list(map(self.expand, value))
            case str() if value.startswith("@"):
                return field_at(self.source, *value[1:].split("."))
            case str() if "$" in value:
                seed = f"{self.target.key}/{self.index}"
                return Template(value).substitute(
                    Name=self.target.name,
                    name=self.target.name.lower(),
                    root=(self.target.root or self.target).name.lower(),
                    revision=self.target.name.partition(";rev=")[2] or "1",
                    location=self.location,
                    key=placeholder_text.KEY,
                    word=placeholder_text.word(seed),
                    guid=placeholder_text.guid(seed),
                    address=placeholder_text.address(seed),
                )
        return value
