"""Event Grid's resource types. A subscription has an effect only from a vault to a webhook.

Other subscriptions and system topics are recorded.
"""

from __future__ import annotations

import hashlib
import json
import re
import uuid
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, urlencode

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.event_grid import protocol, subscriptions
from hsm_pool.cloud.resource_manager.event_grid.delivery import Deliveries
from hsm_pool.cloud.resource_manager.event_grid.subscriptions import (
    ALIAS,
    IN_TOPIC_TYPE,
    SOURCE,
    TOPIC_TYPE,
    TYPE,
)
from hsm_pool.cloud.resource_manager.event_grid.webhooks import WebhookError
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import ArmCall, Handler, ResourceType, not_found
from hsm_pool.cloud.resource_manager.providers import vaults
from hsm_pool.cloud.resource_manager.providers.identity_blocks import IdentityBlocks
from hsm_pool.cloud.resource_manager.providers.recorded import WrittenTypes
from hsm_pool.cloud.resource_manager.stored import (
    NO_EFFECT_HEADER,
    StoredResources,
    require_stored,
    returned_fields,
)
from hsm_pool.common.azure import compat_rules, event_feed
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

_NAME: Final = re.compile(r"[A-Za-z0-9-]{3,64}")
_VAULT_TOPIC: Final = "Microsoft.KeyVault.vaults"
_SUCCEEDED: Final = {"provisioningState": "Succeeded"}


class EventGrid:
    """Stores subscriptions and system topics, and tells the pool which vaults to watch. Thread-safe."""

    def __init__(
        self,
        documents: DocumentStore,
        first_pool: FirstPool,
        deliveries: Deliveries,
        identities: IdentityBlocks,
        written: WrittenTypes,
    ) -> None:
        self._documents = documents
        self._first_pool = first_pool
        self._deliveries = deliveries
        self._identities = identities
        self._written = written

    def types(self) -> Sequence[ResourceType]:
        stored = StoredResources(self._documents, self._build_topic, None, render=returned_fields)
        topics = self._identities.add_to(stored.type(TOPIC_TYPE))
        types = [replace(topics, put=partial(self._put_topic, topics.put), release=self._release_topic)]
        for name in (TYPE, IN_TOPIC_TYPE):
            types += [
                ResourceType(name, self._find, self._list, self._put, self._patch, self._delete),
                ResourceType(f"{name}/getFullUrl", post=self._full_url),
                ResourceType(f"{name}/getDeliveryAttributes", post=self._delivery_attributes),
            ]
        return types

    def _build_topic(self, call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
        topic = _topic_document(body, stored)
        if stored is None and (source := _source_of(topic)):
            for other in self._documents.below(call.subscription.key, TOPIC_TYPE):
                if (taken := _source_of(other)) and taken.key == source.key:
                    message = f"created a second system topic, {call.id.name}, for {source.name}"
                    error = ApiError(400, "InvalidRequest", "The source already has a system topic.")
                    call.report(compat_rules.ONE_SYSTEM_TOPIC, message, error)
                    break
        return topic

    def _put_topic(self, put: Handler | None, call: ArmCall) -> Response:
        assert put
        response = put(call)
        if _is_vault(_source_of(response.result())):
            return response
        self._written.add(TOPIC_TYPE)
        return replace(response, headers={NO_EFFECT_HEADER: "source"})

    def _release_topic(self, call: ArmCall) -> None:
        for subscription in self._documents.below(call.id.key, IN_TOPIC_TYPE):
            self._unwatch(call, subscription)

    def _find(self, call: ArmCall) -> Document | None:
        stored = self._documents.get(call.id.key)
        return stored and self._render(stored)

    def _list(self, call: ArmCall) -> list[Document]:
        return list(map(self._render, self._documents.below(call.id.parent.key, call.id.type)))

    def _require(self, target: ResourceId) -> Document:
        return require_stored(self._documents, target)

    def _full_url(self, call: ArmCall) -> Response:
        return Response(200, {"endpointUrl": subscriptions.url_of(self._require(call.id.parent)) or None})

    def _delivery_attributes(self, call: ArmCall) -> Response:
        destination = _destination(self._require(call.id.parent))
        return Response(200, {"value": destination.get("deliveryAttributeMappings") or []})

    def _put(self, call: ArmCall) -> Response:
        return self._write(call, call.request.json())

    def _patch(self, call: ArmCall) -> Response:
        """Replace some properties. Unlike for other types, they are at the top level of the body."""
        changes = {name: value for name, value in call.request.json().items() if value is not None}
        return self._write(call, {"properties": self._require(call.id)["properties"] | changes})

    def _write(self, call: ArmCall, body: Document) -> Response:
        """Create or replace a subscription. Azure's clients accept only the status 201 for both."""
        stored, parent = self._documents.get(call.id.key) or {}, call.id.parent
        source = _source_of(self._require(parent)) if call.id.type.lower() != TYPE.lower() else parent
        target = ResourceId.parse(stored["id"]) if stored else call.id
        document: Document = {"id": str(target), "name": target.name, "type": target.type}
        common = {"topic": str(parent), **_SUCCEEDED}
        if source and _is_vault(source) and subscriptions.has_webhook(body):
            properties = subscriptions.checked_properties(body, subscriptions.url_of(stored))
            document = self._subscribe(call, source, document | {"properties": properties | common}, stored)
            ignored = ", ".join(name for name in properties if name.startswith("deadLetter"))
        else:
            document["properties"] = {**JsonFields(body).nested("properties").value, **common}
            subscriptions.url_of(document)  # rejects a destination that could not be shown
            self._unwatch(call, stored)
            self._documents.put(target.key, target.type, document)
            self._written.add(target.type)
            ignored = "destination"
        return Response(201, self._render(document), {NO_EFFECT_HEADER: ignored} if ignored else {})

    def _subscribe(self, call: ArmCall, source: ResourceId, document: Document, stored: Document) -> Document:
        if not _NAME.fullmatch(call.id.name):
            raise ApiError(400, "InvalidRequest", "The name must have 3 to 64 letters, digits and hyphens.")
        vault = call.engine.find(call.to(source))
        if vault is None:
            raise not_found(source)
        vault_id = ResourceId.parse(vault["id"])
        call.permissions.require(f"{TYPE}/write", vault_id, "LinkedAuthorizationFailed")
        self._check_quota(call)
        if SOURCE not in stored or _handshake_fields(stored) != _handshake_fields(document):
            try:
                protocol.validate(self._deliveries.webhooks, document)
            except WebhookError as error:
                message = f"Webhook validation handshake failed for {_base_url(document)}: {error}."
                raise ApiError(400, "Url validation", message) from None
        self._deliveries.load()
        watched = {"id": str(vault_id), "vault": vault_id.name.lower()}
        after = self._set_watcher(call, "PUT", call.id, vault_id).result()["after"]
        with self._documents.transaction():  # the handshake left time for other changes
            self._check_quota(call)
            if call.id.type.lower() != TYPE.lower():
                self._require(call.id.parent)
            current = (self._documents.get(call.id.key) or {}).get(SOURCE)
            document[SOURCE] = current or {**watched, "after": after, "instance": str(uuid.uuid4())}
            self._documents.put(call.id.key, call.id.type, document, [ALIAS])
        self._deliveries.start()
        return document

    def _check_quota(self, call: ArmCall) -> None:
        others = [
            other for other in self._documents.find(ALIAS) if ResourceId.parse(other["id"]).key != call.id.key
        ]
        if len(others) >= limits.EVENT_SUBSCRIPTIONS_MAX:
            message = f"At most {limits.EVENT_SUBSCRIPTIONS_MAX} subscriptions can deliver events."
            raise ApiError(409, "QuotaExceeded", message)

    def _delete(self, call: ArmCall) -> Response:
        stored = self._documents.get(call.id.key) or {}
        self._unwatch(call, stored)
        return Response(200 if stored else 204)

    def _unwatch(self, call: ArmCall, subscription: Document) -> None:
        """Remove a subscription's watcher. It remains if the caller has no rights at the vault."""
        if source := subscription.get(SOURCE):
            target, vault = ResourceId.parse(subscription["id"]), ResourceId.parse(source["id"])
            response = self._set_watcher(call, "DELETE", target, vault)
            if response.status != HTTPStatus.FORBIDDEN:
                response.result()

    def _set_watcher(
        self, call: ArmCall, method: str, subscription: ResourceId, vault: ResourceId
    ) -> Response:
        name = f"subscription-{hashlib.sha256(subscription.key.encode()).hexdigest()[:32]}"
        path = f"{event_feed.WATCHERS_PATH}/{quote(vault.name.lower())}/{name}"
        target = f"{path}?{urlencode({'group': vault.group})}"
        return self._first_pool.forward(replace(call.request, method=method, target=target, body=b""))

    def _render(self, stored: Document) -> Document:
        """Return a subscription without its URL's query. Azure does not have the field ``delivery``."""
        shown: Document = returned_fields(json.loads(json.dumps(stored)))
        if subscriptions.url_of(stored):
            _destination(shown).update(endpointUrl=None, endpointBaseUrl=_base_url(stored))
        if shown.pop(SOURCE, None):
            shown["delivery"] = {"vault": stored[SOURCE]["vault"], **self._deliveries.status(stored)}
        return shown


def _topic_document(body: JsonFields, stored: Document | None) -> Document:
    properties = body.nested("properties")
    source = _source_of(dict(body.value))
    if source and _is_vault(source) and properties.string("topicType").lower() != _VAULT_TOPIC.lower():
        raise properties.field_error(f"must be {_VAULT_TOPIC}, because the source is a vault", "topicType")
    before = _source_of(stored) if stored else source
    if (before and before.key) != (source and source.key):
        raise properties.field_error("must not be changed", "source")
    metrics = JsonFields(stored or {}).nested("properties").string("metricResourceId") or str(uuid.uuid4())
    return {**body.value, "properties": {**properties.value, "metricResourceId": metrics, **_SUCCEEDED}}


def _source_of(topic: Document) -> ResourceId | None:
    """Return a system topic's source, or None if it is not in a subscription, as a tenant is not."""
    text = JsonFields(topic).nested("properties").string("source")
    return ResourceId.parse(text, "properties.source") if text.lower().startswith("/subscriptions/") else None


def _is_vault(source: ResourceId | None) -> bool:
    return source is not None and source.type.lower() == vaults.TYPE.lower()


def _destination(subscription: Document) -> Document:
    properties: Document = (subscription["properties"].get("destination") or {}).get("properties") or {}
    return properties


def _base_url(subscription: Document) -> str:
    return subscriptions.url_of(subscription).partition("?")[0]


def _handshake_fields(subscription: Document) -> tuple[str, str]:
    """Return the properties that a handshake confirms."""
    return subscriptions.url_of(subscription), subscription["properties"]["eventDeliverySchema"]
