"""Reads the identities and settings of recorded web, function and container apps.

Recorded resources are not validated, so any field may be missing or have another type.

Sources: "Configure an App Service app" and "Use Key Vault references for App Service and Azure Functions".
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.programs import app_settings
from hsm_pool.cloud.resource_manager import app_rules, marks
from hsm_pool.cloud.resource_manager.app_rules import CONTAINER_TYPES, containers, items
from hsm_pool.cloud.resource_manager.providers import web_apps
from hsm_pool.cloud.templates import values
from hsm_pool.cloud.tenant.directory import Directory, Principal
from hsm_pool.common.azure.arm_json import field_at
from hsm_pool.common.azure.placeholder_text import contains_placeholder
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.errors import InvalidField

_NAME_VARIABLES: Final = {
    "microsoft.app/containerapps": "CONTAINER_APP_NAME",
    "microsoft.app/jobs": "CONTAINER_APP_JOB_NAME",
}
TYPES: Final = (*web_apps.SITE_TYPES, *CONTAINER_TYPES)
_CONNECTION_TYPES: Final = (
    *("MYSQL", "SQL", "SQLAZURE", "CUSTOM", "NOTIFICATIONHUB", "SERVICEBUS", "EVENTHUB", "APIHUB"),
    *("DOCDB", "REDISCACHE", "POSTGRESQL"),
)
"""The prefixes of connection strings. Older templates give the type as an index into this list."""
_LINKER_TYPE: Final = "Microsoft.ServiceLinker/linkers"


@dataclass(frozen=True, slots=True)
class Reference:
    label: str
    """Names the setting or secret in messages."""
    text: str = field(repr=False)
    """The reference in App Service's syntax."""
    identity: str
    """The reader as the app names it: a resource id, ``system`` or ``SystemAssigned``."""


class App:
    """A snapshot of an app's resource, with its secure values."""

    def __init__(self, documents: DocumentStore, resource: Document) -> None:
        self.id = ResourceId.parse(resource["id"])
        self.is_container_app = self.id.type.lower() in CONTAINER_TYPES
        self._documents = documents
        self._resource = marks.restore_secrets(documents, self.id, resource)
        self._properties = field_at(self._resource, "properties")

    @classmethod
    def load(cls, documents: DocumentStore, key: str) -> App | None:
        resource = documents.get(key) if key else None
        return cls(documents, resource) if resource and resource.get("type", "").lower() in TYPES else None

    @property
    def name(self) -> str:
        """The app's name, or ``APP/SLOT``."""
        return _name(self.id)

    @property
    def reference_identity(self) -> str:
        return _text(self._properties, "keyVaultReferenceIdentity") or "SystemAssigned"

    def system_identity(self) -> Principal | None:
        return Directory(self._documents).by_object_id(_text(self._resource, "identity", "principalId"))

    def user_identities(self) -> list[Principal]:
        assigned = field_at(self._resource, "identity", "userAssignedIdentities") or {}
        ids = (_text(entry, "principalId") for entry in assigned.values())
        return list(filter(None, map(Directory(self._documents).by_object_id, ids)))

    def has_assumed_identity(self, identity: str) -> bool:
        """Return whether the app has a user-assigned identity that the pool only assumes to exist."""
        assigned = field_at(self._resource, "identity", "userAssignedIdentities") or {}
        return any(ids == {} and key_of(text) == key_of(identity) for text, ids in assigned.items())

    def reader(self, identity: str) -> Principal:
        """Return the principal that a reference names, or raise ValueError with the cause."""
        subject = "the secret's identity" if self.is_container_app else "keyVaultReferenceIdentity"
        if identity.lower() in {"system", "systemassigned"}:
            if system := self.system_identity():
                return system
            raise ValueError(
                f"the app has no system-assigned identity, and {subject} does not name a user-assigned one"
            )
        for principal in self.user_identities():
            if key_of(principal.resource_id) == key_of(identity):
                return principal
        raise ValueError(f"{subject} must be an identity that is assigned to the app")

    def is_in_virtual_network(self) -> bool:
        if self.is_container_app:
            given = _text(self._properties, "environmentId") or _text(
                self._properties, "managedEnvironmentId"
            )
            environment = self._documents.get(key_of(given))
            return bool(field_at(environment, "properties", "vnetConfiguration", "infrastructureSubnetId"))
        children = (self.id.child(kind, "virtualNetwork").key for kind in ("networkConfig", "config"))
        return bool(
            field_at(self._properties, "virtualNetworkSubnetId")
            or field_at(self._properties, "hostingEnvironmentProfile", "id")
            or any(field_at(self._documents.get(key), "properties", "subnetResourceId") for key in children)
            or self._documents.has_below(self.id.key, f"{self.id.type}/virtualNetworkConnections")
        )

    def references(self) -> list[Reference]:
        if self.is_container_app:
            return [secret for _, secret in self._secrets() if isinstance(secret, Reference)]
        return [
            Reference(f"the setting {values.redact(name)}", value, self.reference_identity)
            for name, value in self._site_settings().items()
            if app_settings.is_reference(value)
        ]

    def container_names(self) -> list[str]:
        return [_text(container, "name").lower() for container in containers(self._properties)]

    def settings(self, container: str = "") -> app_settings.AppSettings:
        """Return the environment of the app, or of one of its containers; by default the first."""
        result = app_settings.AppSettings(str(self.id))
        if self.is_container_app:
            result.values[_NAME_VARIABLES[self.id.type.lower()]] = self.name
            self._add_container(result, container)
        else:
            result.values["WEBSITE_SITE_NAME"] = self.name.partition("/")[0]
            result.values["WEBSITE_HOSTNAME"] = f"{self.name.replace('/', '-').lower()}.azurewebsites.net"
            for name, value in self._site_settings().items():
                (result.references if app_settings.is_reference(value) else result.values)[name] = value
        for name, value in list(result.values.items()):
            if name == values.REDACTED:
                result.omit(name, "settings whose names are secure values are not stored")
            elif value == values.REDACTED and not values.is_secure(value):
                result.omit(name, "its secure value was not stored; deploy the app again")
            elif app_settings.is_reference(value):
                result.warnings.append(f"{name} is not resolved: a container app must use keyVaultUrl")
            elif value.lower().startswith("@microsoft.appconfiguration("):
                result.warnings.append(f"{name} is not resolved: App Configuration is not simulated")
        if names := [name for name, value in result.values.items() if contains_placeholder(value)]:
            result.warnings.append(f"these settings contain placeholders: {', '.join(names)}")
        for problem in self._problems():
            result.warnings.append(f"Azure would reject this app: {problem.text}")
        if self._documents.has_below(self.id.key, _LINKER_TYPE):
            result.warnings.append("the settings that Service Connector would add are missing")
        return result

    def _problems(self) -> Iterator[app_rules.Problem]:
        if self.is_container_app:
            yield from app_rules.container_secrets(self._properties)
        elif web_apps.is_linux(self._documents, self.id, self._resource):
            yield from app_rules.linux_settings(self._config("appsettings"))

    def _site_settings(self) -> dict[str, str]:
        settings = {name: _text(value) for name, value in self._config("appsettings").items()}
        for name, entry in self._config("connectionstrings").items():
            kind = _text(entry, "type").upper().removesuffix("SERVER")
            kinds = (known for index, known in enumerate(_CONNECTION_TYPES) if kind in {known, str(index)})
            settings[f"{next(kinds, 'CUSTOM')}CONNSTR_{name}"] = _text(entry, "value")
        if web_apps.is_linux(self._documents, self.id, self._resource):
            return {values.mark_like(name, name.replace(".", "_")): text for name, text in settings.items()}
        return settings

    def _config(self, name: str) -> Document:
        stored = {"properties": web_apps.config(self._documents, self.id, name)}
        return dict(
            marks.restore_secrets(self._documents, self.id.child("config", name), stored)["properties"]
        )

    def _secrets(self) -> Iterator[tuple[str, str | Reference]]:
        for index, secret in enumerate(items(self._properties, "configuration", "secrets")):
            name, url = _text(secret, "name"), _text(secret, "keyVaultUrl")
            label = f"secrets[{index}]" if values.is_secure(name) else f"the secret {name}"
            text = values.mark_like(url, f"@Microsoft.KeyVault(SecretUri={url})")
            yield name, Reference(label, text, _text(secret, "identity")) if url else _text(secret, "value")

    def _add_container(self, result: app_settings.AppSettings, container: str) -> None:
        names, secrets = self.container_names(), dict(self._secrets())
        if not names:
            return
        if not container and len(items(self._properties, "template", "containers")) > 1:
            result.warnings.append(f"using the first container; to choose one, pass {self.name}/CONTAINER")
        entries = items(containers(self._properties)[names.index(container) if container else 0], "env")
        for name, entry in {_text(entry, "name"): entry for entry in entries}.items():
            secret_name = _text(entry, "secretRef")
            match secrets.get(secret_name) if secret_name else _text(entry, "value"):
                case None:
                    result.omit(name, "its secretRef names none of the app's secrets")
                case Reference() as reference:
                    try:
                        result.readers[name] = self.reader(reference.identity).resource_id
                        result.references[name] = reference.text
                    except ValueError as error:
                        result.omit(name, str(error))
                case value:
                    result.values[name] = value


def find(documents: DocumentStore, name: str) -> list[tuple[App, str]]:
    """Return each app that a name or resource id selects, with the container that follows it, if any."""
    if found := _find(documents, name):
        return [(app, "") for app in found]
    name, _, container = name.lower().rpartition("/")
    return [(app, container) for app in _find(documents, name) if container in app.container_names()]


def _find(documents: DocumentStore, name: str) -> list[App]:
    if app := App.load(documents, key_of(name)):
        return [app]
    return [
        App(documents, resource)
        for kind in TYPES
        for resource in documents.below("", kind)
        if _name(ResourceId.parse(resource["id"])).lower() == name.lower()
    ]


def key_of(text: str) -> str:
    """Return the comparable form of a resource id, or "" if the text is not one."""
    try:
        return ResourceId.parse(text).key
    except InvalidField:
        return ""


def _text(value: Any, *path: str) -> str:
    found = field_at(value, *path)
    return "" if found is None else values.mark_like(found, str(values.reveal(found)))


def _name(app: ResourceId) -> str:
    return f"{app.parent.name}/{app.name}" if app.type.lower().endswith("/slots") else app.name
