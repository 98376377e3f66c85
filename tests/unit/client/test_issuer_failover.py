"""One isolated or stopped issuer does not change the result of a request for a token."""

import base64
import io
import itertools
import json
import urllib.error
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from hsm_pool.client import tokens


@pytest.fixture
def request_token(monkeypatch):
    """Return a function from the issuers' behaviors to the result and the number of requests."""

    def respond(url, *_, **__):
        behavior = url.removesuffix("/token")
        if behavior == "stopped":
            raise ConnectionRefusedError
        if behavior == "denied":
            raise urllib.error.HTTPError(url, 403, "", {}, io.BytesIO())
        header = b'{"crit": ["mhsm_provisional"]}' if behavior == "provisional" else b"{}"
        token = base64.urlsafe_b64encode(header).decode().rstrip("=") + ".claims.signature"
        return io.BytesIO(json.dumps({"access_token": token, "oid": behavior}).encode())

    def request(behaviors):
        opener = SimpleNamespace(open=MagicMock(side_effect=respond))
        monkeypatch.setattr(tokens.issuer_server, "opener", lambda *_, **__: opener)
        monkeypatch.setattr(tokens.principal_names, "record", lambda *_: None)
        connection = MagicMock(is_machine_directory=False, issuer_urls=behaviors)
        try:
            result = tokens.development_token(connection, "development")["oid"]
        except tokens.AdministratorDenied:
            result = "denied"
        return result, opener.open.call_count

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
