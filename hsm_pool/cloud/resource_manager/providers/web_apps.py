"""Stores the configuration of recorded web apps, function apps and their slots.

Clients write settings in the site's ``siteConfig``, in ``config/web`` or in ``config/appsettings``. Each
section is stored only as its own child resource, so the last write wins, as in Azure.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager import app_rules, recorded_types
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, ResourceType, not_found
from hsm_pool.cloud.resource_manager.stored import require_stored, returned_fields
from hsm_pool.common.azure import placeholder_text
from hsm_pool.common.azure.arm_json import field_at, spelling
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField

SITE_TYPES: Final = ("microsoft.web/sites", "microsoft.web/sites/slots")
PLAN_TYPE: Final = "microsoft.web/serverfarms"
STACKS_TYPE: Final = "microsoft.web/webappstacks"
_STATIC_TYPE: Final = "microsoft.web/staticsites"
_WEB, _SETTINGS, _CONNECTIONS = "web", "appsettings", "connectionstrings"
_SECTIONS: Final = (_SETTINGS, _CONNECTIONS, _WEB)
_PUBLISH_PROFILE: Final = (
    '<publishData><publishProfile publishMethod="MSDeploy" publishUrl="not-simulated.invalid" '
    f'userPWD="{placeholder_text.KEY}"/></publishData>'
)


def config(documents: DocumentStore, site: ResourceId, section: str) -> Document:
    """Return the stored properties of ``config/SECTION``, with their secrets. ``section`` is in lowercase."""

    def stored(name: str) -> Any:
        return field_at(documents.get(site.child("config", name).key), "properties")

    # A section that release 1.0 stored is the request's body with a provisioning state.
    if section != _WEB and (own := stored(section)) is not None:
        return _without(own, "provisioningstate")
    inline, web = _split(field_at(documents.get(site.key), "properties", "siteConfig")), _split(stored(_WEB))
    return inline[_WEB] | web[_WEB] if section == _WEB else (inline | web).get(section, {})


def is_linux(documents: DocumentStore, site: ResourceId, resource: Document) -> bool:
    """Return whether a site or its plan runs on Linux. Each client says so in another field."""
    plan = None
    with suppress(InvalidField):
        plan = documents.get(ResourceId.parse(str(field_at(resource, "properties", "serverFarmId"))).key)
    return bool(
        "linux" in str(field_at(resource, "kind")).lower()
        or field_at(config(documents, site, _WEB), "linuxFxVersion")
        or any(field_at(item, "properties", "reserved") is True for item in (resource, plan))
    )


def config_ids(target: ResourceId) -> list[ResourceId]:
    """Return the sections that a write to ``target`` can change."""
    site = target.parent if target.type.lower().endswith("/config") else target
    return [site.child("config", name) for name in _SECTIONS if site.type.lower() in SITE_TYPES]


@dataclass(frozen=True, slots=True)
class WebApps:
    documents: DocumentStore

    def types(self) -> Sequence[ResourceType]:
        types = [
            ResourceType(STACKS_TYPE, list=_stacks, access=Access.EVERYONE),
            ResourceType(f"{_STATIC_TYPE}/listappsettings", post=self._list_static_settings),
        ]
        for site in SITE_TYPES:
            types += [
                ResourceType(f"{site}/config", self._find, self._list, self._put, self._put, self._delete),
                ResourceType(f"{site}/config/list", post=self._list_values, get=self._list_values),
                ResourceType(f"{site}/publishxml", post=lambda _: Response(200, xml=_PUBLISH_PROFILE)),
            ]
        return types

    def extract_config(self, call: ArmCall, site: Document) -> Document:
        """Store the request's ``siteConfig``, and return the site's other properties. Needs a transaction."""
        site_config = field_at(call.request.json(), "properties", "siteConfig")
        self._update(call.id, site_config)
        self._check_names(call, call.id, site, _split(site_config).get(_SETTINGS, {}))
        return _without(site["properties"], "siteconfig")

    def with_config(self, site: Document) -> Document:
        """Add ``siteConfig`` to a site. As in Azure, it has no settings or connection strings."""
        web = config(self.documents, ResourceId.parse(site["id"]), _WEB)
        properties = _without(site["properties"], "siteconfig") | {"siteConfig": web}
        return {"kind": "app", **site, "properties": properties}

    def _update(self, site: ResourceId, site_config: object) -> None:
        changes = _split(site_config)
        for section in _SECTIONS:
            before = config(self.documents, site, section)
            after = changes.get(section, before)
            if section == _WEB:
                after = _without(before, *map(str.lower, after)) | after
            if before or after:
                self._save(site.child("config", section), after)

    def _check_names(self, call: ArmCall, site: ResourceId, resource: Document, settings: Document) -> None:
        """Call this after storing the request's other changes, which can make it a Linux site."""
        if is_linux(self.documents, site, resource):
            app_rules.report(call, app_rules.linux_settings(settings))

    def _save(self, target: ResourceId, properties: Document) -> None:
        self.documents.put(target.key, target.type, _document(target, properties))

    def _section(self, target: ResourceId) -> Document | None:
        site, name = target.parent, target.name.lower()
        if not self.documents.get(site.key):
            return None
        properties = config(self.documents, site, name)
        if name == "authsettings":  # clients read the version to choose between the two sections
            if config(self.documents, site, "authsettingsv2"):
                properties["configVersion"] = "v2"
            elif properties:
                properties["configVersion"] = "v1"
        section = recorded_types.default_child(target, {}, properties)
        return section or (self.documents.get(target.key) and _document(target, properties))

    def _find(self, call: ArmCall) -> Document | None:
        section: Document | None = returned_fields(self._section(call.id))
        return section

    def _list(self, call: ArmCall) -> list[Document]:
        site = call.id.parent
        names = {
            _WEB,
            *(stored["name"].lower() for stored in self.documents.below(call.id.key, call.id.type)),
        }
        return [found for name in names if (found := self._find(call.to(site.child("config", name))))]

    def _list_values(self, call: ArmCall) -> Response:
        if call.request.method != "POST":  # the engine has only checked the right to read
            call.permissions.require(f"{call.id.type}/action", call.id)
        if section := self._section(call.id.parent):
            return Response(200, section)
        raise not_found(call.id.parent)

    def _list_static_settings(self, call: ArmCall) -> Response:
        return Response(200, {"properties": config(self.documents, call.id.parent, _SETTINGS)})

    def _put(self, call: ArmCall) -> Response:
        site, name = call.id.parent, call.id.name.lower()
        body = JsonFields(call.request.json())
        properties = dict(body.nested(spelling(body.value, "properties")).value)
        with self.documents.transaction():
            resource = require_stored(self.documents, site, "ParentResourceNotFound")
            if name == _SETTINGS:
                self._check_names(call, site, resource, _without(properties))
            if name == _WEB:
                self._update(site, properties)
                self._check_names(call, site, resource, _split(properties).get(_SETTINGS, {}))
            else:
                if call.request.method == "PATCH":
                    properties = _without(config(self.documents, site, name) | properties)
                self._save(call.id, _as_strings(properties) if name == _SETTINGS else properties)
            return Response(200, self._find(call))

    def _delete(self, _: ArmCall) -> Response:
        """The engine deletes the document."""
        return Response(200)


def _split(site_config: object) -> dict[str, Document]:
    """Return the sections that a ``siteConfig`` sets."""
    given = site_config if isinstance(site_config, dict) else {}
    sections = {_WEB: _without(given, _SETTINGS, _CONNECTIONS, "provisioningstate")}
    if isinstance(items := field_at(given, _SETTINGS), list):
        sections[_SETTINGS] = _as_strings({name: field_at(item, "value") for name, item in _named(items)})
    if isinstance(items := field_at(given, _CONNECTIONS), list):
        sections[_CONNECTIONS] = {
            name: {"value": field_at(item, "connectionString"), "type": field_at(item, "type") or "Custom"}
            for name, item in _named(items)
        }
    return sections


def _named(items: list[Any]) -> list[tuple[str, Document]]:
    return [(name, item) for item in items if isinstance(name := field_at(item, "name"), str)]


def _as_strings(settings: Document) -> Document:
    return {name: "" if value is None else str(value) for name, value in settings.items()}


def _without(fields: Document, *lowercase_names: str) -> Document:
    """Remove the named fields, and those that are null."""
    removed = set(lowercase_names)
    return {
        name: value for name, value in fields.items() if name.lower() not in removed and value is not None
    }


def _document(target: ResourceId, properties: Document) -> Document:
    return {"id": str(target), "name": target.name, "type": target.type, "properties": properties}


def _stacks(_: ArmCall) -> list[Document]:
    runtimes = recorded_types.table().runtimes
    return [
        *(_stack("linux", version.replace("|", " "), version) for version in runtimes["linux"]),
        *(_stack("windows", name, version) for name, version in runtimes["windows"].items()),
    ]


def _stack(system: str, name: str, version: str) -> Document:
    settings = {"runtimeVersion": version, "gitHubActionSettings": {"isSupported": False}}
    label = {"displayText": name, "value": name}
    minor = label | {"stackSettings": {f"{system}RuntimeSettings": settings}}
    return {"name": name, "properties": label | {"majorVersions": [label | {"minorVersions": [minor]}]}}
