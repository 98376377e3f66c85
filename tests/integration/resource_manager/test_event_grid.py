"""Event Grid subscriptions: Resource Manager's engine and its deliveries, on an in-process testing pool."""

from __future__ import annotations

import itertools
import json
import threading
from contextlib import ExitStack
from dataclasses import replace

import pytest
from azure.core.messaging import CloudEvent
from azure.eventgrid import EventGridEvent, SystemEventNames

from hsm_pool import limits
from hsm_pool.cloud.messages import Request
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.providers.recorded import WrittenTypes
from hsm_pool.cloud.resource_manager.stored import NO_EFFECT_HEADER
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.errors import InvalidField
from tests.support.azure_rbac import SECRETS_USER, Principal
from tests.support.rest_client import RestClient
from tests.support.running_pool import until
from tests.support.vault_client import VaultClient, body_of, whole_vault
from tests.support.webhook import SECONDS, Webhook
from tests.unit.cloud.resource_manager import APPLICATION, Cloud, S

pytestmark = [pytest.mark.needs("azure"), pytest.mark.usefixtures("no_hedging")]

SUBSCRIPTIONS = "providers/Microsoft.EventGrid/eventSubscriptions"
PLACED = {"location": "westeurope"}
CLOUD_EVENTS = {"eventDeliverySchema": "CloudEventSchemaV1_0"}
DAY = 86_400
_numbers = itertools.count()


class Link(FirstPool):
    """Sends every request as the administrator, and reports ``roles`` as the roles of other callers."""

    def __init__(self, pool):
        super().__init__(pool.connection.rest.url, pool.connection.client_ca_file)
        self.token, self.roles, self.watchers = RestClient(pool).authorization["Authorization"], [], set()

    def grants(self, _request):
        return self.roles

    def forward(self, request):
        if request.parts[:3] == ["_mhsm", "events", "watchers"]:
            (self.watchers.add if request.method == "PUT" else self.watchers.discard)(request.parts[-1])
        return super().forward(replace(request, headers={**request.headers, "authorization": self.token}))


class Site:
    """A vault in its own resource group, and webhooks."""

    def __init__(self, pool, directory, stack):
        self.pool, self.directory, self.stack = pool, directory, stack
        self.link, self.written, self.name = Link(pool), WrittenTypes(), f"events{next(_numbers)}"
        self.start()
        self.group = f"{S}/resourceGroups/{self.name}"
        self.vault = f"{self.group}/providers/Microsoft.KeyVault/vaults/{self.name}"
        self.topic = f"{self.group}/providers/Microsoft.EventGrid/systemTopics/topic"
        self.put(self.group)
        self.vault_id = self.put(self.vault, **whole_vault(enableRbacAuthorization=True)["properties"])["id"]

    def start(self):
        self.cloud = Cloud(self.directory, self.link, self.written)
        self.cloud.routes = replace(self.cloud.routes, loopback_webhooks=True)
        self.cloud.deliveries.resume()

    def stop(self):
        self.cloud.deliveries.close()
        self.advance(1)  # ends the request that waits for events
        until(lambda: not threads(), SECONDS, "the end of the threads")

    def put(self, path, **properties):
        return self.cloud.call("PUT", path, {**PLACED, "properties": properties}).result()

    def webhook(self):
        return self.stack.enter_context(Webhook())

    def subscribe(self, name="first", **properties):
        webhook = self.webhook()
        self.put(self.path(name), **webhook.properties(**properties))
        return webhook

    def path(self, name="first"):
        return f"{self.vault}/{SUBSCRIPTIONS}/{name}"

    def create_topic(self):
        self.put(self.topic, source=self.vault, topicType="microsoft.keyvault.vaults")
        return f"{self.topic}/eventSubscriptions/first"

    def write(self, name):
        self.put(f"{self.vault}/secrets/{name}", value="the value")

    def advance(self, seconds):
        body = json.dumps({"duration": f"{seconds}s"}).encode()
        request = Request("POST", "/_mhsm/clock/advance", {"content-type": "application/json"}, body)
        self.link.forward(request).result()

    def await_status(self, name="first", **wanted):
        def status():
            found = self.cloud.call("GET", self.path(name)).result()["delivery"]
            return found if wanted.items() <= (found | {"attempts": len(found["recent"])}).items() else None

        return until(status, SECONDS, f"the delivery status {wanted}")


def threads():
    return [one for one in threading.enumerate() if one.name in {"event-reader", "webhook"}]


@pytest.fixture(scope="module")
def pool(make_api_pool, officers):
    testing_pool = make_api_pool(testing=True)
    testing_pool.activate(officers, 2)
    return testing_pool


@pytest.fixture
def site(pool, tmp_path):
    with ExitStack() as stack:
        created = Site(pool, tmp_path, stack)
        yield created
    created.stop()


def test_an_event_is_retried_on_the_pools_clock_also_after_a_restart(site):
    site.write("earlier")
    assert not threads()
    webhook = site.subscribe(query="?code=hidden")
    webhook.status = 503
    site.write("db")
    first = webhook.next()
    assert (first.path, first.headers["aeg-subscription-name"]) == ("/hook?code=hidden", "FIRST")
    assert (first.event["topic"], first.event["subject"]) == (site.vault_id, "db")
    assert "the value" not in json.dumps(first.body)
    for attempt, seconds in enumerate((30, 30, 60, 300), 1):
        site.advance(seconds)
        retry = webhook.next()
        assert (retry.body, retry.headers["aeg-delivery-count"]) == (first.body, str(attempt))
    site.await_status(attempts=5, pending=1)
    site.stop()
    site.write("later")
    site.cloud.documents.close()
    webhook.status = 200
    site.start()
    assert webhook.next().event["subject"] == "later"
    site.advance(600)
    assert webhook.next().body == first.body
    site.await_status(delivered=2, pending=0, dropped={})
    assert "hidden" not in json.dumps(site.cloud.call("GET", f"{S}/{SUBSCRIPTIONS}").result())
    assert site.cloud.call("POST", f"{site.path()}/getFullUrl").value["endpointUrl"].endswith("=hidden")


@pytest.mark.full
def test_a_slow_webhook_delays_nothing_else_and_its_queue_is_bounded(site, monkeypatch):
    fast, slow = site.subscribe("fast"), site.subscribe("slow")
    slow.released.clear()
    monkeypatch.setattr(limits, "WEBHOOK_QUEUE_EVENTS_MAX", 2)
    for number in range(5):
        site.write(f"s{number}")
        assert fast.next().event["subject"] == f"s{number}"
        if number == 0:
            slow.next()
    site.await_status("slow", pending=2, dropped={"queueFull": 3}, attempts=0)
    slow.released.set()
    assert [slow.next().event["subject"] for _ in range(2)] == ["s3", "s4"]


@pytest.mark.full
def test_a_subscription_in_the_baseline_starts_again_with_an_empty_queue(site):
    webhook = site.subscribe()
    webhook.status = 500
    site.write("before")
    webhook.next()
    site.await_status(attempts=1)
    site.cloud.documents.set_baseline()
    site.cloud.documents.delete(ResourceId.parse(site.path()).key)
    site.advance(1)
    site.cloud.documents.reset("the id of a reset")
    webhook.status = 200
    site.advance(10)
    site.write("after")
    assert webhook.next().event["subject"] == "after"
    site.await_status(attempts=1, delivered=1, pending=0)


@pytest.mark.full
def test_events_that_wait_are_sent_in_batches(site):
    webhook = site.webhook()
    properties = webhook.properties(**CLOUD_EVENTS)
    properties["destination"]["properties"]["maxEventsPerBatch"] = 2
    site.put(site.path(), **properties)
    webhook.released.clear()
    site.write("s0")
    assert webhook.next().headers["Content-Type"].startswith("application/cloudevents-batch+json")
    for name in ("s1", "s2", "s3"):
        site.write(name)
    site.await_status(pending=4)
    webhook.released.set()
    assert [[one["subject"] for one in webhook.next().body] for _ in range(2)] == [["s1", "s2"], ["s3"]]


@pytest.mark.full
@pytest.mark.parametrize(("schema", "source_key"), [({}, "Topic"), (CLOUD_EVENTS, "source")])
def test_advanced_filters_see_the_delivered_fields(site, schema, source_key):
    filters = [
        {"operatorType": "StringEndsWith", "key": source_key, "values": [site.name]},
        {"operatorType": "StringNotIn", "key": "data.ObjectName", "values": ["web"]},
        {"operatorType": "IsNullOrUndefined", "key": "sequence"},
    ]
    webhook = site.subscribe(filter={"advancedFilters": filters}, **schema)
    site.write("web")
    site.write("db")
    request = webhook.next()
    assert (request.body if schema else request.event)["subject"] == "db"


@pytest.mark.full
def test_filters_apply_and_can_be_changed(site):
    wanted = {"subjectBeginsWith": "App", "subjectEndsWith": "-DB"}
    webhook = site.subscribe(filter=wanted)
    for name in ("app-web", "other-db", "app-db"):
        site.write(name)
    assert webhook.next().event["subject"] == "app-db"
    wanted |= {
        "isSubjectCaseSensitive": True,
        "includedEventTypes": ["Microsoft.KeyVault.KeyNewVersionCreated"],
    }
    assert site.cloud.code("PATCH", site.path(), {"filter": wanted, "destination": None}) == 201
    site.write("App1-DB")
    for name in ("app2-db", "App3-DB"):
        site.put(f"{site.vault}/keys/{name}", kty="EC")
    assert (webhook.next().event["subject"], webhook.handshakes) == ("App3-DB", 1)


@pytest.mark.full
@pytest.mark.parametrize("schema", [{}, CLOUD_EVENTS])
@pytest.mark.parametrize("fault", [{"agrees": False}, {"handshake_status": 307}])
def test_a_failed_handshake_creates_nothing(site, schema, fault):
    webhook = site.webhook()
    vars(webhook).update(fault)
    response = site.cloud.call("PUT", site.path(), {"properties": webhook.properties("?hidden", **schema)})
    assert (response.error_code, "hidden" in str(response.value)) == ("Url validation", False)
    assert site.cloud.code("GET", site.path()) == "ResourceNotFound"
    assert not site.link.watchers and not threads()


@pytest.mark.full
@pytest.mark.parametrize(
    "properties",
    [
        {"filter": {"advancedFilters": [{"key": "subject"}]}},
        {"filter": {"includedEventTypes": ["Microsoft.Storage.BlobCreated"]}},
        {"retryPolicy": {"maxDeliveryAttempts": 31}},
        {"eventDeliverySchema": "CustomInputSchema"},
    ],
)
def test_what_is_not_simulated_is_rejected(site, properties):
    with pytest.raises(InvalidField, match=next(iter(properties))):
        site.subscribe(**properties)


@pytest.mark.full
def test_a_system_topic_needs_rights_at_the_vault_and_its_deletion_ends_delivery(site):
    path, webhook = site.create_topic(), site.webhook()
    body = {"properties": webhook.properties()}
    site.link.roles = [{"scope": ResourceId.parse(site.topic).key, "actions": ["*"], "notActions": []}]
    assert site.cloud.code("PUT", path, body, APPLICATION) == "LinkedAuthorizationFailed"
    assert webhook.handshakes == 0
    assert site.cloud.code("PUT", path, body) == 201
    site.link.roles[0]["actions"] = ["*/read"]
    assert site.cloud.code("POST", f"{path}/getFullUrl", None, APPLICATION) == "AuthorizationFailed"
    site.write("db")
    assert webhook.next().event["topic"] == site.vault_id
    assert site.link.watchers and site.written.since(0) == []
    assert site.cloud.code("DELETE", site.topic) == 200
    site.advance(1)
    until(lambda: not threads(), SECONDS, "the end of the threads")
    assert not site.link.watchers


@pytest.mark.full
def test_other_sources_and_destinations_are_recorded(site):
    webhook = site.webhook()
    elsewhere = site.put(f"{site.group}/{SUBSCRIPTIONS}/group", **webhook.properties("?hidden"))
    queued = site.put(
        site.path(), destination={"endpointType": "StorageQueue", "properties": {"queueName": "q"}}
    )
    assert "delivery" not in elsewhere | queued and "hidden" not in str(elsewhere)
    assert site.cloud.call("PUT", site.path(), queued).headers == {NO_EFFECT_HEADER: "destination"}
    assert site.written.since(0) == ["Microsoft.EventGrid/eventSubscriptions"]
    assert (webhook.handshakes, site.link.watchers, threads()) == (0, set(), [])


@pytest.mark.full
def test_azures_library_parses_every_event_type_in_both_schemas(site):
    classic, cloud = site.subscribe("classic"), site.subscribe("cloud", **CLOUD_EVENTS)
    now = site.link.forward(Request("GET", "/_mhsm/events")).result()["now_ms"] // 1_000
    attributes = {"exp": now + 60 * DAY}
    site.put(f"{site.vault}/secrets/one", value="v", attributes=attributes)
    site.put(f"{site.vault}/keys/two", kty="EC", attributes=attributes)
    policy = {"issuer": {"name": "Self"}, "x509_props": {"subject": "CN=three", "validity_months": 2}}
    policy["lifetime_actions"] = [
        {"trigger": {"days_before_expiry": 1}, "action": {"action_type": "EmailContacts"}}
    ]
    body_of(
        VaultClient(RestClient(site.pool), site.name)(
            "POST", "/certificates/three/create", {"policy": policy}
        )
    )
    site.advance(45 * DAY)
    site.advance(30 * DAY)
    site.put(site.vault, **whole_vault(enableRbacAuthorization=False)["properties"])
    expected = {one.value for one in SystemEventNames if one.value.startswith("Microsoft.KeyVault.")}
    assert len(expected) == 10
    while expected:
        delivery = cloud.next()
        assert delivery.headers["Content-Type"].startswith("application/cloudevents+json")
        new, old = CloudEvent.from_dict(delivery.body), EventGridEvent.from_dict(classic.next().event)
        assert (new.id, new.type, new.source, new.data) == (old.id, old.event_type, old.topic, old.data)
        assert (new.time, new.subject, new.extensions) == (old.event_time, old.subject, None)
        assert old.data["VaultName"] == site.name
        expected.discard(new.type)


def test_a_subscriber_does_not_have_to_read_the_vault(pool, site):
    admin, user = Principal(pool, "development"), Principal(pool)
    id_only, subscription_contributor = (
        f"{site.vault}?mhsm-id-only=true",
        "428e0ff0-5e57-4d9c-a221-2c70d0e0a443",
    )
    admin.grant(user, SECRETS_USER, site.vault)
    admin.grant(user, subscription_contributor, site.group + "x")
    assert user("GET", id_only).status == 403
    admin.grant(user, subscription_contributor, site.vault)
    assert (user("GET", site.vault).status, body_of(user("GET", id_only))) == (403, {"id": site.vault_id})
    own_token, site.link.token = site.link.token, user.rest.authorization["Authorization"]
    try:
        site.subscribe()
    finally:
        site.link.token = own_token
