"""Which addresses may receive events, the HTTP client, and the retry schedule."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from dataclasses import replace

import pytest

from hsm_pool import limits
from hsm_pool.cloud.resource_manager.event_grid.queues import EventQueue
from hsm_pool.cloud.resource_manager.event_grid.webhooks import (
    Endpoint,
    WebhookError,
    Webhooks,
    allowed_addresses,
)
from hsm_pool.cloud.routing.routes import FirstPool, Routes
from tests.support.webhook import Webhook

EXPOSED = Routes(1, FirstPool("first", 2), 0, pool_ports=(8443,))
DEFAULT = replace(EXPOSED, loopback_webhooks=True)
NAMED = replace(EXPOSED, webhook_hosts=("app", "*.test:81"))
ANY = replace(EXPOSED, webhook_hosts=("*",))
OWN, OTHER = "192.0.2.1", "192.0.2.2"
POLICY = {"maxDeliveryAttempts": 30, "eventTimeToLiveInMinutes": 1_440}


def check(table, url, *addresses):
    """Run only the address check, which opens no connection."""

    def resolve(_host):
        assert addresses, "a host that is not allowed must not be resolved"
        return list(addresses)

    found = allowed_addresses(Endpoint.parse(url), table, resolve, lambda address: str(address) == OWN)
    return list(map(str, found))


@pytest.mark.parametrize(
    ("table", "url", "addresses"),
    [
        (DEFAULT, "http://LocalHost:7071/a", ["::1", "127.0.0.1"]),
        (DEFAULT, "https://[::1]/", ["::1"]),
        (NAMED, "http://app:9", [OWN]),
        (NAMED, "http://app:8443", [OTHER]),
        (NAMED, "http://one.test:81", [OTHER]),
    ],
)
def test_allowed_hosts(table, url, addresses):
    assert check(table, url, *addresses) == addresses


@pytest.mark.parametrize(
    ("table", "url", "addresses", "reason"),
    [
        (DEFAULT, "http://app/", [], "--webhook-host app"),
        (DEFAULT, f"http://{OTHER}/", [], "not allowed"),
        (EXPOSED, "http://127.0.0.1/", [], "not allowed"),
        (NAMED, "http://localhost/", [], "not allowed"),
        (NAMED, "http://one.test:82/", [], "not allowed"),
        (ANY, "https://shop.blob.core.windows.net/", [], "real Azure"),
        (ANY, "https://shop.vault.azure.net/", [], "real Azure"),
        (DEFAULT, "http://localhost/", [OTHER], "loopback"),
        (DEFAULT, "http://127.0.0.2:8443/", ["127.0.0.2"], "belongs to the pool"),
        (ANY, "http://app:8443/", ["::ffff:127.0.0.1"], "belongs to the pool"),
        (ANY, "http://app:8443/", [OTHER, OWN], "belongs to the pool"),
        (ANY, "http://app/", [OTHER, "169.254.1.1"], "link-local"),
        (ANY, "http://app/", ["::ffff:169.254.1.1"], "link-local"),
        (ANY, "http://app/", ["fe80::1%eth0"], "link-local"),
        (ANY, "http://app/", ["::"], "unspecified"),
        *(
            (ANY, url, [], "must be an http")
            for url in (
                "ftp://a/",
                "http://u:p@a/",
                "http://a/\r\nb: c",
                "http://a:0",
                "http://a:x",
                "http://[",
            )
        ),
    ],
)
def test_rejected_hosts(table, url, addresses, reason):
    with pytest.raises(WebhookError, match=reason):
        check(table, url, *addresses)


def test_a_request_goes_to_the_checked_address_without_a_proxy_or_redirect(monkeypatch):
    lookups = []

    def resolve(host):
        lookups.append(host)
        return ["127.0.0.1"]

    with Webhook() as webhook, Webhook() as other:
        monkeypatch.setenv("http_proxy", other.url)
        webhook.status, webhook.location = 307, other.url
        authority = f"app:{webhook.server_port}"
        response = Webhooks(lambda: NAMED, resolve).send(f"http://{authority}/a?b=c", "POST", {}, b"[]")
        received = webhook.next()
        assert (response.status, received.path, received.headers["Host"]) == (307, "/a?b=c", authority)
        assert lookups == ["app"] and other.deliveries.empty()


@pytest.mark.parametrize(
    ("first", "repeated", "reason"),
    [(b"HTTP/1.1 200 OK\r\nA: ", b"a", "no response within"), (b"hello\r\n", b"", "not valid HTTP")],
)
def test_a_response_must_be_valid_and_complete_in_time(first, repeated, reason):
    done = threading.Event()

    def serve():
        with listener.accept()[0] as connection, suppress(OSError):
            connection.sendall(first)
            while not done.wait(0.01):
                connection.sendall(repeated)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        client = Webhooks(lambda: DEFAULT, timeout_seconds=0.2 if repeated else 60)
        with pytest.raises(WebhookError, match=reason):
            client.send(f"http://127.0.0.1:{listener.getsockname()[1]}/", "POST", {})
        done.set()


def event(number=0):
    return {"id": str(number), "eventType": "type", "subject": "name"}


def attempts(status, **policy):
    """Return the seconds at which one event is attempted, and the queue afterwards."""
    queue, times = EventQueue(), []
    queue.add(event(), 0)
    while queue.pending:
        now_ms = queue.pending[0].due_ms
        assert not queue.due(now_ms - 1, 1)
        queue.finish(*queue.due(now_ms, 1), now_ms, status, "", POLICY | policy)
        times.append(now_ms // 1_000)
        queue = EventQueue.from_document(queue.to_document())
    return times, queue.delivered, queue.dropped


def test_retries_follow_azures_schedule_and_limits():
    schedule = [0, 10, 40, 100, 400, 1_000, 2_800, 6_400, 17_200, 38_800, 82_000]
    assert attempts(500) == attempts(0) == attempts(205) == (schedule, 0, {"expired": 1})
    assert attempts(404, eventTimeToLiveInMinutes=1) == (schedule[:3], 0, {"expired": 1})
    assert attempts(503, maxDeliveryAttempts=2) == ([0, 30], 0, {"tooManyAttempts": 1})
    assert attempts(408)[0][:5] == [0, 120, 240, 360, 660]
    assert attempts(200) == attempts(204) == ([0], 1, {})
    assert [attempts(status) for status in (400, 401, 403, 413)] == [([0], 0, {"rejected": 1})] * 4


def test_a_full_queue_drops_the_oldest_event_and_counts_it_once():
    queue = EventQueue()
    queue.add(event(), 0)
    (in_progress,) = queue.due(0, 1)
    for number in range(limits.WEBHOOK_QUEUE_EVENTS_MAX):
        queue.add(event(number + 1), 0)
    queue.finish(in_progress, 0, 400, "", POLICY)
    assert (len(queue.pending), queue.dropped) == (limits.WEBHOOK_QUEUE_EVENTS_MAX, {"queueFull": 1})
    assert queue.pending[0].event["id"] == "1"
