"""The copy of a remote issuer's keys: discovery, rotation, limits, failures and expiry."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterator
from dataclasses import replace
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from hsm_pool import limits
from hsm_pool.common.settings import TokenSettings
from hsm_pool.errors import PartitionStarting, Unauthenticated
from hsm_pool.identity.issuer_key_cache import KeyCache, KeySource, describe
from hsm_pool.identity.issuer_key_fetcher import error_of, refresh
from hsm_pool.partition.tokens.issuer_keys import IssuerKeys
from hsm_pool.partition.tokens.verification import TokenVerifier
from tests.support.mock_issuer import DISCOVERY, HSM, KEYS, OID, MockIssuer, Response, mock_issuer


@pytest.fixture
def issuer(tmp_path: Path) -> Iterator[MockIssuer]:
    with mock_issuer(tmp_path) as running:
        yield running


@pytest.fixture
def source(issuer: MockIssuer) -> KeySource:
    return KeySource(issuer.issuer, "", str(issuer.ca_file), 300)


@pytest.fixture
def cache(tmp_path: Path, source: KeySource) -> KeyCache:
    created = KeyCache(tmp_path)
    created.prepare(source)
    return created


def verify(issuer: MockIssuer, cache: KeyCache, token: str) -> tuple[str, ...]:
    settings = TokenSettings("127.0.0.1:1", issuer.issuer, HSM, str(cache.keys_file), "")
    return TokenVerifier(settings, IssuerKeys(settings.keys, "")).verify(token).principals


def test_keys_are_discovered_and_follow_a_rotation(
    issuer: MockIssuer, source: KeySource, cache: KeyCache
) -> None:
    assert refresh(source, cache) == 300
    assert issuer.requests == [DISCOVERY, KEYS]
    old = issuer.token()
    assert verify(issuer, cache, old) == (OID,)
    issuer.rotate()
    refresh(replace(source, url=issuer.url + KEYS), cache)
    assert issuer.requests[2:] == [KEYS]
    assert verify(issuer, cache, issuer.token()) == (OID,)
    with pytest.raises(Unauthenticated):
        verify(issuer, cache, old)


def redirect(handler: BaseHTTPRequestHandler) -> None:
    handler.send_response(302)
    handler.send_header("Location", "/elsewhere")
    handler.end_headers()


def endless_body(handler: BaseHTTPRequestHandler) -> None:
    handler.send_response(200)
    handler.end_headers()
    while True:
        handler.wfile.write(b" " * 4096)


def slow_headers(handler: BaseHTTPRequestHandler) -> None:
    handler.wfile.write(b"HTTP/1.0 200 OK\r\nX: ")
    while True:
        handler.wfile.write(b"x")
        time.sleep(0.02)


def not_http(handler: BaseHTTPRequestHandler) -> None:
    handler.wfile.write(b"\x1b[2J\r\n")


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("path", "response", "expected"),
    [
        (KEYS, lambda handler: handler.send_error(503), "HTTP status 503"),
        (KEYS, redirect, "HTTP status 302"),
        (KEYS, endless_body, "exceeds 65536 bytes"),
        (KEYS, not_http, "BadStatusLine"),
        (KEYS, b"<html>", "not a JSON key set"),
        (DISCOVERY, b"[]", "not an OpenID configuration"),
        (DISCOVERY, b'{"issuer": "other", "jwks_uri": ""}', "another issuer: other"),
    ],
    ids=["error", "redirect", "endless", "not HTTP", "no key set", "no configuration", "another issuer"],
)
def test_a_failed_refresh_keeps_the_copy_and_is_reported(
    issuer: MockIssuer, source: KeySource, cache: KeyCache, path: str, response: Response, expected: str
) -> None:
    refresh(source, cache)
    good, issuer.responses[path] = issuer.responses[path], response
    assert refresh(source, cache) == limits.TOKEN_KEYS_RETRY_SECONDS
    line = describe(cache.status(source))
    assert expected in line
    assert line.isprintable()
    assert set(issuer.requests) == {DISCOVERY, KEYS}
    assert verify(issuer, cache, issuer.token()) == (OID,)
    issuer.responses[path] = good
    refresh(source, cache)
    assert cache.status(source)["error"] == ""


def test_a_slow_response_is_cut_off(
    issuer: MockIssuer, source: KeySource, cache: KeyCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "TOKEN_KEYS_REMOTE_FETCH_SECONDS", 0.2)
    issuer.responses[DISCOVERY] = slow_headers
    refresh(source, cache)
    assert "no complete response within 0.2 s" in cache.status(source)["error"]


def test_an_untrusted_certificate_is_rejected(issuer: MockIssuer, source: KeySource, cache: KeyCache) -> None:
    refresh(replace(source, ca_file=""), cache)
    assert "CERTIFICATE_VERIFY_FAILED" in cache.status(source)["error"]
    assert not issuer.requests


def test_discovery_leads_only_to_https(issuer: MockIssuer, source: KeySource, cache: KeyCache) -> None:
    local = cache.directory / "local.json"
    local.write_bytes(issuer.responses[KEYS])
    for url in (local.as_uri(), issuer.url.replace("https", "http") + KEYS, None):
        issuer.responses[DISCOVERY] = json.dumps({"issuer": issuer.issuer, "jwks_uri": url}).encode()
        refresh(source, cache)
        assert "jwks_uri must be an https URL" in cache.status(source)["error"]
    assert not cache.keys_file.exists()


def test_a_damaged_key_at_a_loopback_url_is_named(issuer: MockIssuer) -> None:
    key = issuer.key.as_dict(private=False)
    issuer.responses[KEYS] = json.dumps({"keys": [key, key | {"kty": "rsa"}]}).encode()
    assert "keys[1].kty" in error_of(issuer.url + KEYS, str(issuer.ca_file))


def test_withdrawing_all_keys_takes_effect(issuer: MockIssuer, source: KeySource, cache: KeyCache) -> None:
    refresh(source, cache)
    issuer.responses[KEYS] = b'{"keys": []}'
    refresh(source, cache)
    assert "has no RSA" in cache.status(source)["error"]
    with pytest.raises(Unauthenticated):
        verify(issuer, cache, issuer.token())


@pytest.mark.parametrize("at_start", [False, True])
def test_an_old_copy_is_deleted(
    issuer: MockIssuer, source: KeySource, cache: KeyCache, *, at_start: bool
) -> None:
    refresh(source, cache)
    old = time.time() - limits.TOKEN_KEYS_SECONDS_MAX - 1
    os.utime(cache.keys_file, (old, old))
    del issuer.responses[KEYS]
    if at_start:
        cache.prepare(source)
    else:
        refresh(source, cache)
    assert "tokens cannot be verified" in describe(cache.status(source))
    with pytest.raises(PartitionStarting):
        verify(issuer, cache, issuer.token())
