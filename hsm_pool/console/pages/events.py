"""The read-only page for Event Grid subscriptions and their latest deliveries."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from starlette.responses import Response

from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.console.forms import Action
from hsm_pool.console.visit import Page, Visit

_API_VERSION: Final = "2022-06-15"
_TOPICS_SHOWN: Final = 50
"""The subscriptions of each system topic take one request."""
_OUTCOMES: Final = {
    "delivered": "Delivered",
    "retrying": "Will be retried",
    "rejected": "Rejected by the webhook",
    "tooManyAttempts": "Too many attempts",
    "expired": "Expired",
    "queueFull": "Queue full",
    "overwritten": "Overwritten in the pool",
}


def _events(visit: Visit) -> Response:
    visit.title, visit.section = "Events", "events"
    cloud = visit.cloud
    if not cloud.exists:
        return visit.render("no_cloud.html")
    subscriptions = cloud.resources("providers/Microsoft.EventGrid/eventSubscriptions", _API_VERSION)
    topics = cloud.resources("providers/Microsoft.EventGrid/systemTopics", _API_VERSION)
    for topic in topics[:_TOPICS_SHOWN]:
        path = ResourceId(ResourceId.parse(topic["id"]).pairs[1:]).url_path.removeprefix("/")
        subscriptions += cloud.resources(f"{path}/eventSubscriptions", _API_VERSION)
    return visit.render(
        "events.html",
        subscriptions=[entry for entry in subscriptions if "delivery" in entry],
        recorded=[entry["name"] for entry in subscriptions if "delivery" not in entry],
        incomplete=len(topics) > _TOPICS_SHOWN,
        outcomes=_OUTCOMES,
        moment=lambda time_ms: f"{datetime.fromtimestamp(time_ms / 1_000, UTC):%Y-%m-%d %H:%M:%S}",
    )


PAGES: Final[dict[str, Page]] = {"/events": _events}
ACTIONS: Final[dict[str, Action]] = {}
