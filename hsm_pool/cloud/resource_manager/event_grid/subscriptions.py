"""Validates the properties of a subscription that delivers a vault's events, and applies its filter.

Source: the Event Grid management API.
"""

from __future__ import annotations

from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.resource_manager.event_grid import advanced_filters
from hsm_pool.cloud.resource_manager.event_grid.webhooks import Endpoint, WebhookError
from hsm_pool.common.azure import request_schema
from hsm_pool.common.azure.request_schema import Schema, Unsupported
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.EventGrid/eventSubscriptions"
TOPIC_TYPE: Final = "Microsoft.EventGrid/systemTopics"
IN_TOPIC_TYPE: Final = f"{TOPIC_TYPE}/eventSubscriptions"
ALIAS: Final = "event-subscription"
"""The alias of each stored subscription that has an effect."""
SOURCE: Final = "source"
"""The field of such a subscription that says which of the pool's events it receives. It is never returned."""
EVENT_GRID: Final = "EventGridSchema"
CLOUD_EVENTS: Final = "CloudEventSchemaV1_0"
EVENT_TYPES: Final = (
    *(
        f"Microsoft.KeyVault.{kind}{change}"
        for kind in ("Certificate", "Key", "Secret")
        for change in ("NewVersionCreated", "NearExpiry", "Expired")
    ),
    "Microsoft.KeyVault.VaultAccessPolicyChanged",
)
_TEXT_LENGTH_MAX: Final = 2_048
_NO_TOKENS: Final = Unsupported("Microsoft Entra tokens for webhooks are not simulated")
_SCHEMA: Final = Schema(
    properties=Schema(
        *("eventDeliverySchema", "labels", "deadLetterDestination", "deadLetterWithResourceIdentity"),
        destination=Schema(
            "endpointType",
            properties=Schema(
                *("endpointUrl", "maxEventsPerBatch", "preferredBatchSizeInKilobytes"),
                azureActiveDirectoryTenantId=_NO_TOKENS,
                azureActiveDirectoryApplicationIdOrUri=_NO_TOKENS,
                deliveryAttributeMappings=Unsupported("custom headers are not simulated"),
                minimumTlsVersionAllowed=Unsupported("the minimum is always TLS 1.2", "1.2"),
            ),
        ),
        filter=Schema(
            *("includedEventTypes", "subjectBeginsWith", "subjectEndsWith", "isSubjectCaseSensitive"),
            "enableAdvancedFilteringOnArrays",
            advancedFilters=advanced_filters.SCHEMA,
        ),
        retryPolicy=Schema("maxDeliveryAttempts", "eventTimeToLiveInMinutes"),
        expirationTimeUtc=Unsupported("the expiry of a subscription is not simulated"),
    )
)
_STORED_AS_WRITTEN: Final = ("labels", "deadLetterDestination", "deadLetterWithResourceIdentity")
_URL_SCHEMA: Final = Schema(
    properties=Schema(destination=Schema("endpointType", properties=Schema("endpointUrl")))
)


def has_webhook(body: Document) -> bool:
    properties = JsonFields(request_schema.checked(body, _URL_SCHEMA)).nested("properties")
    return properties.nested("destination").string("endpointType").lower() == "webhook"


def url_of(subscription: Document) -> str:
    """Return the full URL of a stored subscription's webhook, or "" if it has another destination."""
    destination = JsonFields(subscription).nested("properties").nested("destination")
    return destination.nested("properties").string("endpointUrl")


def checked_properties(body: Document, stored_url: str) -> Document:
    """Return the properties with Azure's defaults. A body without a URL keeps ``stored_url``.

    Raises:
        InvalidField: A property is malformed or not simulated.
    """
    given = JsonFields(request_schema.checked(body, _SCHEMA)).nested("properties")
    webhook, retries = given.nested("destination").nested("properties"), given.nested("retryPolicy")
    url = webhook.bounded_string("endpointUrl", _TEXT_LENGTH_MAX) or stored_url
    try:
        Endpoint.parse(url)
    except WebhookError as error:
        raise webhook.field_error(str(error), "endpointUrl") from None
    destination = {
        "endpointUrl": url,
        **_number(webhook, "maxEventsPerBatch", 5_000, 1),
        **_number(webhook, "preferredBatchSizeInKilobytes", 1_024, 64),
    }
    schemas = {name: name for name in (EVENT_GRID, CLOUD_EVENTS)}
    return {
        "destination": {"endpointType": "WebHook", "properties": destination},
        "filter": _checked_filter(given.nested("filter")),
        "eventDeliverySchema": given.choice("eventDeliverySchema", schemas, EVENT_GRID),
        "retryPolicy": _number(retries, "maxDeliveryAttempts", 30, 30)
        | _number(retries, "eventTimeToLiveInMinutes", 1_440, 1_440),
        **{name: given.value[name] for name in _STORED_AS_WRITTEN if name in given},
    }


def admits(wanted: Document, event: Document) -> bool:
    """Return whether an event passes a stored filter."""
    fold = str if wanted.get("isSubjectCaseSensitive") else str.lower
    subject = fold(event["subject"])
    on_arrays = bool(wanted.get("enableAdvancedFilteringOnArrays"))
    return (
        event["eventType"] in wanted["includedEventTypes"]
        and subject.startswith(fold(wanted["subjectBeginsWith"]))
        and subject.endswith(fold(wanted["subjectEndsWith"]))
        and all(
            advanced_filters.matches(condition, event, on_arrays=on_arrays)
            for condition in wanted.get(advanced_filters.FIELD, ())
        )
    )


def _number(fields: JsonFields, name: str, maximum: int, default: int) -> Document:
    return {name: fields.bounded_number(name, 1, maximum) or default}


def _checked_filter(given: JsonFields) -> Document:
    types = given.choices("includedEventTypes", {name: name for name in (*EVENT_TYPES, "All")})
    advanced = advanced_filters.parse(given)
    texts, flags = (
        ("subjectBeginsWith", "subjectEndsWith"),
        ("isSubjectCaseSensitive", "enableAdvancedFilteringOnArrays"),
    )
    return {
        "includedEventTypes": list(types if types and "All" not in types else EVENT_TYPES),
        **{name: given.bounded_string(name, _TEXT_LENGTH_MAX) for name in texts},
        **{name: given.flag(name) for name in flags if name in given},
        **({advanced_filters.FIELD: advanced} if advanced else {}),
    }
