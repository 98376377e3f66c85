"""One isolated or stopped issuer does not change the result of a request for a token."""

import itertools
import json
from unittest.mock import MagicMock

import pytest

from hsm_pool.client import tokens
from hsm_pool.common.azure.administrator_role import PROVISIONAL, RoleState
from hsm_pool.common.network import http_client
from security_domain.encoding import encode


@pytest.fixture
def request_token(monkeypatch):
    """Return a function from the issuers' behaviors to the result and the number of requests."""

    def respond(_method, url, *_, **__):
        behavior = url.removesuffix("/token")
        if behavior == "stopped":
            raise http_client.NotListening
        if behavior == "denied":
            return http_client.Response(403, {}, b"")
        claims = {PROVISIONAL: RoleState.UNKNOWN} if behavior == "provisional" else {}
        token = f"header.{encode(json.dumps(claims).encode())}.signature"
        return http_client.Response(200, {}, json.dumps({"access_token": token, "oid": behavior}).encode())

    def request(behaviors):
        send = MagicMock(side_effect=respond)
        monkeypatch.setattr(http_client, "request", send)
        monkeypatch.setattr(http_client, "tls_context", MagicMock())
        monkeypatch.setattr(tokens.principal_names, "record", lambda *_: None)
        connection = MagicMock(is_machine_directory=False, issuer_urls=behaviors)
        try:
            result = tokens.development_token(connection, "development")["oid"]
        except tokens.AdministratorDenied:
            result = "denied"
        return result, send.call_count

    return request


@pytest.mark.parametrize("verdict", ["granted", "denied"])
def test_an_issuer_that_knows_the_role_decides(request_token, verdict):
    for behaviors in itertools.permutations([verdict, verdict, "provisional", "stopped"], 3):
        assert request_token(behaviors) == (verdict, behaviors.index(verdict) + 1)


def test_an_outage_gives_a_provisional_token_from_at_most_two_issuers(request_token):
    for behaviors in itertools.product(["provisional", "stopped"], repeat=3):
        if "provisional" in behaviors:
            result, requests = request_token(behaviors)
            assert result == "provisional"
            assert behaviors[:requests].count("provisional") <= 2
