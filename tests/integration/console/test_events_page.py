"""Deliveries on a real testing pool: a killed cloud process, a reset, and the console's page."""

from __future__ import annotations

import os
import signal
import ssl
import subprocess

import pytest

from hsm_pool.cloud.routing import routes
from hsm_pool.console.clients import Clients
from hsm_pool.node.provisioning import ports
from tests.integration.console import served
from tests.integration.console.cloud_data import SECRETS, subscribe
from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import until
from tests.support.vault_client import body_of
from tests.support.webhook import SECONDS, Webhook

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("testing")]


def test_a_new_version_is_delivered_and_shown(testing_pool):
    owner = GatewayClient(testing_pool.directory)
    with Webhook() as webhook, served.in_thread(Clients(testing_pool.directory)) as link:
        subscribe(owner, webhook)
        body_of(owner.call("PUT", f"{SECRETS}/db", {"value": "v"}))
        event = webhook.next().event
        assert (event["eventType"], event["subject"]) == ("Microsoft.KeyVault.SecretNewVersionCreated", "db")
        console = served.Visitor(link)
        until(lambda: "1 delivered 0 pending" in console.text("/events"), SECONDS, "the delivery on the page")


@pytest.mark.full
def test_deliveries_survive_a_kill_are_shown_and_end_with_a_reset(make_pool, tmp_path, monkeypatch):
    request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=hook -addext subjectAltName=IP:127.0.0.1"
    files = "-keyout hook.key -out hook.crt"
    subprocess.run(
        ["openssl", *request.split(), *files.split()], cwd=tmp_path, capture_output=True, check=True
    )
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(tmp_path / "hook.crt", tmp_path / "hook.key")
    certificate = (tmp_path / "hook.crt").read_text()
    (tmp_path / "hook.pem").write_text((tmp_path / "hook.key").read_text() + certificate)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", "hook.pem")
    pool = make_pool(attended=False, options=("--activate", "--testing", "--webhook-host", "127.0.0.1"))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "hook.crt"))
    assert (pool.directory / "trusted-cas.crt").read_text() == certificate
    owner = GatewayClient(pool.directory)
    table = routes.read(pool.directory / routes.FILE)
    assert (table.webhook_hosts, table.loopback_webhooks) == (("127.0.0.1",), False)
    assert {table.api_port, table.first_pool.port, *ports.own_ports(pool.directory)} == set(table.pool_ports)

    with Webhook(tls) as webhook, served.in_thread(Clients(pool.directory)) as link:
        console = served.Visitor(link)
        topic = subscribe(owner, webhook)
        webhook.status = 503
        webhook.released.clear()
        body_of(owner.call("PUT", f"{SECRETS}/first", {"value": "v"}))
        first = webhook.next()
        body_of(owner.call("PUT", f"{SECRETS}/second", {"value": "v"}))
        os.kill(pool.connection.token_issuer["process_id"], signal.SIGKILL)
        webhook.released.set()
        assert webhook.next().body == first.body
        assert webhook.next().event["subject"] == "second"

        body_of(owner.call("GET", topic))  # the gateway waits until the cloud process listens
        page = until(
            lambda: (text := console.text("/events")).count("HTTP 503") > 1 and text, SECONDS, "both"
        )
        assert f"rotation From shop-vault to {webhook.url} 0 delivered 2 pending" in page
        assert "<dt>Name</dt><dd>mhsm</dd>" in console.get("/events").text
        assert first.event["id"] in page and "hidden" not in page

        with pool.client("administrator") as administrator:
            administrator.reset()
        assert "No event subscriptions" in console.text("/events")
        subscribe(owner, webhook)
        assert "0 delivered 0 pending" in console.text("/events")
    pool.down()
