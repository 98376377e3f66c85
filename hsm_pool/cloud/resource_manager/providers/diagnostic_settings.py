"""``Microsoft.Insights/diagnosticSettings`` of vaults and Managed HSMs.

A setting delivers if it sends ``AuditEvent`` to a simulated storage account. Everything else in it is
recorded, as are the settings of other resources.

Source: Azure Monitor, "Diagnostic settings in Azure Monitor".
"""

from __future__ import annotations

import uuid
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final, Protocol

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.encrypted import PRIVATE, public_fields
from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION, location_name
from hsm_pool.cloud.resource_manager.provider import ArmCall, Handler, ResourceType, find_by_name, not_found
from hsm_pool.cloud.resource_manager.providers import hsm_documents, storage_accounts, vaults
from hsm_pool.cloud.resource_manager.providers.recorded import WrittenTypes
from hsm_pool.cloud.resource_manager.stored import NO_EFFECT_HEADER, StoredResources
from hsm_pool.cloud.templates.values import REDACTED
from hsm_pool.common import timestamps
from hsm_pool.common.azure import compat_rules
from hsm_pool.common.azure.arm_json import field_at
from hsm_pool.common.azure.placeholder_text import contains_placeholder
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField

TYPE: Final = "Microsoft.Insights/diagnosticSettings"
ALIAS: Final = "delivers-logs"
"""Finds the settings that deliver. Their private fields are those of ``DiagnosticSettings._source``."""
_AUDIT: Final = "auditevent"
_CATEGORIES: Final = {
    vaults.TYPE.lower(): ("AuditEvent", "AzurePolicyEvaluationDetails"),
    hsm_documents.TYPE.lower(): ("AuditEvent",),
}
_GROUPS: Final = ("audit", "allLogs")
_METRICS: Final = "AllMetrics"
_STORAGE: Final = "storageAccountId"
_OTHER_DESTINATIONS: Final = (
    "workspaceId",
    "eventHubAuthorizationRuleId",
    "serviceBusRuleId",
    "marketplacePartnerId",
)
_PER_RESOURCE_MAX: Final = 5
_LIST_KEYS: Final = f"{storage_accounts.TYPE}/listKeys/action"


class Delivery(Protocol):
    """None of these methods may be called in a transaction, except ``prepare``."""

    def prepare(self) -> None:
        """Make a restart look for settings. Call this before storing one that delivers."""

    def refresh(self) -> None:
        """Apply a change of the settings."""

    def can_write(self) -> bool:
        """Return whether Azurite is installed."""

    def status(self, instance: str) -> Document:
        """Return a setting's counters and its current error."""


class DiagnosticSettings:
    """Replaces the handlers of the recorded type for vaults and Managed HSMs. Thread-safe."""

    def __init__(
        self, tenant_id: str, documents: DocumentStore, delivery: Delivery, written: WrittenTypes
    ) -> None:
        self._tenant_id = tenant_id
        self._documents = documents
        self._delivery = delivery
        self._written = written

    def add_to(self, kind: ResourceType, target: ResourceId) -> ResourceType:
        name = target.type.lower() if target.parent.type.lower() in _CATEGORIES else ""
        if name == f"{TYPE}Categories".lower():
            return replace(kind, find=_find_category, list=_list_categories)
        if name != TYPE.lower():
            return kind
        assert kind.delete and kind.find
        get, delete = partial(self._get, kind.find), partial(self._delete, kind.delete)
        return replace(kind, get=get, put=self._write, patch=self._write, delete=delete)

    def _get(self, find: Callable[[ArmCall], Document | None], call: ArmCall) -> Response:
        """Azure does not have the field ``delivery``."""
        setting = find(call)
        if setting is None:
            raise not_found(call.id)
        if source := self._sources().get(call.id.key):
            setting["delivery"] = self._delivery.status(source["instance"])
        return Response(200, setting)

    def _delete(self, delete: Handler, call: ArmCall) -> Response:
        response = delete(call)
        self._delivery.refresh()
        return response

    def _write(self, call: ArmCall) -> Response:
        parent = call.engine.find(call.to(call.id.parent))
        if parent is None:
            raise not_found(call.id.parent)
        build = partial(self._build, parent)
        kind = StoredResources(self._documents, build, schema=None, aliases=_aliases).type(TYPE)
        handle = kind.put if call.request.method == "PUT" else kind.patch
        assert handle
        setting = handle(call).result()
        self._delivery.refresh()
        if PRIVATE in setting:
            ignored = _recorded_fields(setting)
            if not self._delivery.can_write():
                ignored.append(f"{_STORAGE} (until you run mhsm setup --azurite)")
            return Response(200, public_fields(setting), {NO_EFFECT_HEADER: ", ".join(ignored)})
        self._written.add(call.id.type)
        return Response(200, public_fields(setting))

    def _build(self, parent: Document, call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
        setting = {name: value for name, value in body.value.items() if name not in {PRIVATE, "delivery"}}
        setting["properties"] = {**body.nested("properties").value, "provisioningState": "Succeeded"}
        siblings = self._documents.below(call.id.parent.child(TYPE).key, TYPE)
        others = [other for other in siblings if other["name"].lower() != call.id.name.lower()]
        _check(call, setting, others, is_new=stored is None)
        account = self._destination(call, setting, parent)
        if account and _sends_audit(setting):
            setting[PRIVATE] = self._source(call, parent, account)
        return setting

    def _sources(self) -> dict[str, Document]:
        return {
            ResourceId.parse(setting["id"]).key: setting[PRIVATE] for setting in self._documents.find(ALIAS)
        }

    def _source(self, call: ArmCall, parent: Document, account: str) -> Document:
        """Return what delivery needs. A setting keeps its position while it has the same account."""
        sources = self._sources()
        if (current := sources.pop(call.id.key, None)) and current["account"] == account:
            return current
        if len(sources) >= limits.DIAGNOSTIC_SETTINGS_MAX:
            message = f"At most {limits.DIAGNOSTIC_SETTINGS_MAX} diagnostic settings can deliver logs."
            raise ApiError(409, "QuotaExceeded", message)
        self._delivery.prepare()
        resource = {
            "id": parent["id"],
            "tenant_id": self._tenant_id,
            "sku": field_at(parent, "sku", "name") or "",
        }
        names = {"id": str(call.id), "instance": str(uuid.uuid4())}
        return {**names, "resource": resource, "account": account, "since": timestamps.now()}

    def _destination(self, call: ArmCall, setting: Document, parent: Document) -> str:
        """Return the id of the setting's storage account, or "" if nothing may be written to one."""
        target = _destination_ids(call, setting).get(_STORAGE)
        if target is None:
            return ""

        def report(problem: str, status: int = 400, code: str = "BadRequest") -> None:
            message = (
                f"sent the logs of {call.id.parent.name} to the storage account {target.name}, {problem}"
            )
            call.report(compat_rules.DIAGNOSTIC_DESTINATION, message, ApiError(status, code, ""))

        if not call.permissions.allows(_LIST_KEYS, target):
            report(f"without {_LIST_KEYS}", 403, "LinkedAuthorizationFailed")
            return ""
        account = self._documents.get(target.key)
        if target.type.lower() != storage_accounts.TYPE.lower():
            report("which is another type of resource")
            return ""
        if account is None:
            if not call.assume_exists(target):
                report("which does not exist")
            return ""
        regions = {location_name(item.get("location") or DEFAULT_LOCATION) for item in (account, parent)}
        if len(regions - {DEFAULT_LOCATION}) > 1:
            report("which is in another region")
        if field_at(account, "sku", "tier") == "Premium":
            report("which has a Premium SKU")
        return str(account["id"])


def _aliases(setting: Document) -> list[str]:
    if PRIVATE in setting:  # only a setting that delivers has private fields
        return [ALIAS]
    return []


def _destination_ids(call: ArmCall, setting: Document) -> dict[str, ResourceId]:
    """Return the destinations whose ids are known, by field name, and report the malformed ones."""
    ids = {}
    for name in (_STORAGE, *_OTHER_DESTINATIONS):
        text = str(field_at(setting, "properties", name) or "")
        is_secure = call.in_deployment and text == REDACTED
        if not text or is_secure or contains_placeholder(text):
            continue
        try:
            ids[name] = ResourceId.parse(text)
        except InvalidField:
            message = f"gave {call.id.parent.name} a diagnostic setting whose {name} is not a resource ID"
            error = ApiError(400, "LinkedInvalidPropertyId", "")
            call.report(compat_rules.DIAGNOSTIC_DESTINATION, message, error)
    return ids


def _check(call: ArmCall, setting: Document, others: list[Document], *, is_new: bool) -> None:
    def report(problem: str, status: int = 400, code: str = "BadRequest") -> None:
        message = f"gave {call.id.parent.name} the diagnostic setting {call.id.name}, {problem}"
        call.report(compat_rules.DIAGNOSTIC_SETTING, message, ApiError(status, code, ""))

    for field, known in (("category", _CATEGORIES[call.id.parent.type.lower()]), ("categoryGroup", _GROUPS)):
        if _enabled(setting, "logs", field) - set(map(str.lower, known)):
            report(f"in which a {field} is not {' or '.join(known)}")
    if _enabled(setting, "metrics", "category") - {_METRICS.lower()}:
        report(f"in which a metric category is not {_METRICS}")
    if _enabled(setting, "logs", "category") and _enabled(setting, "logs", "categoryGroup"):
        report("which has both a category and a categoryGroup")
    if is_new and _has_retention(setting):
        report("which is new and has a retentionPolicy with days")
    if not any(field_at(setting, "properties", name) for name in (_STORAGE, *_OTHER_DESTINATIONS)):
        report("which has no destination")
    if len(others) >= _PER_RESOURCE_MAX:
        report(f"although it already has {_PER_RESOURCE_MAX}", 409, "Conflict")
    for other in others:
        if _audit_destinations(setting) & _audit_destinations(other):
            report(f"although {other['name']} sends AuditEvent to the same destination", 409, "Conflict")


def _is_enabled(entry: object) -> bool:
    return str(field_at(entry, "enabled")).lower() == "true"


def _enabled_entries(setting: Document, section: str) -> list[Document]:
    entries = field_at(setting, "properties", section)
    if not isinstance(entries, list):
        return []
    return list(filter(_is_enabled, entries))


def _enabled(setting: Document, section: str, *path: str) -> set[str]:
    """Return the lowercase values of a field in the enabled entries of ``logs`` or ``metrics``."""
    values = (field_at(entry, *path) for entry in _enabled_entries(setting, section))
    return {str(value).lower() for value in values if value}


def _has_retention(setting: Document) -> bool:
    entries = _enabled_entries(setting, "logs") + _enabled_entries(setting, "metrics")
    policies = (field_at(entry, "retentionPolicy") for entry in entries)
    return any(_is_enabled(policy) and field_at(policy, "days") not in (None, 0, "0") for policy in policies)


def _sends_audit(setting: Document) -> bool:
    groups = _enabled(setting, "logs", "categoryGroup")
    return _AUDIT in _enabled(setting, "logs", "category") or not groups.isdisjoint(map(str.lower, _GROUPS))


def _audit_destinations(setting: Document) -> set[str]:
    ids = (field_at(setting, "properties", name) for name in (_STORAGE, "workspaceId"))
    # Secure values are all stored as the same mask, although they may differ.
    return {str(text).lower() for text in ids if text and text != REDACTED and _sends_audit(setting)}


def _recorded_fields(setting: Document) -> list[str]:
    used = {
        **{name: field_at(setting, "properties", name) for name in _OTHER_DESTINATIONS},
        "metrics": _enabled(setting, "metrics", "enabled"),
        "logs other than AuditEvent": _enabled(setting, "logs", "category") - {_AUDIT},
        "retentionPolicy": "true" in _enabled(setting, "logs", "retentionPolicy", "enabled"),
    }
    return [name for name, value in used.items() if value]


def _list_categories(call: ArmCall) -> list[Document]:
    logs: Document = {"categoryType": "Logs", "categoryGroups": list(_GROUPS)}
    categories = dict.fromkeys(_CATEGORIES[call.id.parent.type.lower()], logs)
    kind = call.id.type
    return [
        {"id": str(call.id.parent.child(kind, name)), "name": name, "type": kind, "properties": properties}
        for name, properties in (categories | {_METRICS: {"categoryType": "Metrics"}}).items()
    ]


def _find_category(call: ArmCall) -> Document | None:
    return find_by_name(_list_categories(call), call.id.name)
