"""HTTP routes of the event feed. ``hsm_pool.common.azure.event_feed`` describes them."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, Final

from hsm_pool.common.azure import event_feed
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.core.model import Event, EventType
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.services.vaults.events import VaultEvents

_SERVICE: Final = "/mhsm.events.v1.EventFeed/"
_SUFFIXES: Final = {
    EventType.NEW_VERSION: "NewVersionCreated",
    EventType.NEAR_EXPIRY: "NearExpiry",
    EventType.EXPIRED: "Expired",
    EventType.ACCESS_POLICY_CHANGED: "Changed",
}


class EventRoutes:
    def __init__(self, events: VaultEvents) -> None:
        self._events = events

    def routes(self) -> Sequence[Route]:
        watcher = event_feed.WATCHERS_PATH + "/<vault>/<watcher>"
        return (
            Route("GET", event_feed.PATH, _SERVICE + "ReadEvents", self._read),
            Route("PUT", watcher, _SERVICE + "WatchVault", self._set_watcher),
            Route("DELETE", watcher, _SERVICE + "UnwatchVault", self._set_watcher),
        )

    def _set_watcher(self, request: RestCall) -> Response:
        watching, names = request.http.method == "PUT", request.names
        after = self._events.set_watcher(
            request.call, names["vault"], names["watcher"], request.parameter("group"), watching=watching
        )
        return Response({"after": after} if watching else {})

    def _read(self, request: RestCall) -> Response:
        after, wait_seconds = request.number("after") or 0, request.number("wait") or 0
        vault, clock = request.parameter("vault"), request.parameter("clock")
        batch = self._events.read(request.call, vault, after, wait_seconds, clock)
        fields = {name: getattr(batch, name) for name in ("next", "last", "lost", "now_ms", "clock")}
        return Response({"events": [self._document(*item) for item in batch.events], **fields})

    def _document(self, sequence: int, event: Event) -> dict[str, Any]:
        kind, name, url = "VaultAccessPolicy", event.vault, f"https://{event.vault}.vault.azure.net"
        if event.version_id:
            _, collection, name = ObjectId.parse(event.subject)
            kind, url = collection.noun.title(), f"{url}/{collection}/{name}/{event.version_id}"
        time = datetime.fromtimestamp(event.time_ms // 1000, UTC)
        return {
            "id": self._events.id_of(sequence, event),
            "eventType": f"Microsoft.KeyVault.{kind}{_SUFFIXES[event.type]}",
            "subject": name,
            "eventTime": f"{time:%Y-%m-%dT%H:%M:%S}.{event.time_ms % 1000:03}0000Z",
            "data": {
                "Id": url,
                "VaultName": event.vault,
                "ObjectType": kind,
                "ObjectName": name,
                "Version": event.version_id or None,
                "NBF": event.not_before_ms // 1000 or None,
                "EXP": event.expires_ms // 1000 or None,
            },
            "vault": event.vault,
            "sequence": sequence,
            "origin": event.origin or sequence,
            "time_ms": event.time_ms,
        }
