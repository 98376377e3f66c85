"""The pages of the local cloud with data, in Chromium against a real testing pool."""

from __future__ import annotations

from urllib.parse import urljoin

import pytest

from hsm_pool.console.clients import Clients
from tests.integration.console import served
from tests.integration.console.chromium import chromium, expect, new_page, serious_findings
from tests.integration.console.cloud_data import SECRETS, Shop, subscribe
from tests.support.gateway_client import GatewayClient
from tests.support.vault_client import body_of
from tests.support.webhook import Webhook

pytestmark = [
    pytest.mark.full,
    pytest.mark.pool,
    pytest.mark.needs("browser"),
    pytest.mark.shared_pool("testing"),
]


@pytest.fixture
def page(testing_pool):
    """A page that must be accessible and fit a narrow screen when the test ends."""
    errors = []
    with served.in_thread(Clients(testing_pool.directory)) as link, chromium() as browser:
        opened = new_page(browser, errors)
        opened.goto(link)
        yield opened
        opened.set_viewport_size({"width": 360, "height": 740})
        assert (serious_findings(opened), opened.evaluate("document.documentElement.scrollWidth")) == (
            [],
            360,
        )
    assert errors == []


def test_deliveries_appear_without_a_reload(page, testing_pool):
    owner = GatewayClient(testing_pool.directory)
    with Webhook() as webhook:
        subscribe(owner, webhook)
        page.goto(urljoin(page.url, "/events"))
        expect(page.locator("#content .badge")).to_have_text(["0 delivered", "0 pending"])
        body_of(owner.call("PUT", f"{SECRETS}/db", {"value": "v"}))
        event = webhook.next().event
        expect(page.locator("#content .badge")).to_have_text(["1 delivered", "0 pending"])
    expect(page.locator("tbody tr")).to_contain_text([f"SecretNewVersionCreated{event['id']} db Delivered"])


def test_identities_are_listed_and_searched(page, testing_pool):
    shop = Shop(GatewayClient(testing_pool.directory))
    page.goto(urljoin(page.url, "/identities"))
    rows = page.locator("tbody tr")
    expect(rows).to_contain_text(["front", "worker", shop.service_principal["appId"], shop.group_id])
    page.get_by_label("Search identities").fill(shop.worker["clientId"])
    page.keyboard.press("Enter")
    expect(rows).to_have_count(1)
    expect(rows).to_contain_text(shop.worker["principalId"])
    page.go_back()
