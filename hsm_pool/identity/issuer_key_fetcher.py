"""Keeps the copy of a remote token issuer's keys current: ``python -m hsm_pool.identity.issuer_key_fetcher``.

The supervisor runs this process only if the pool has a remote token issuer. The process accepts no
connections and takes no input from partitions or clients, so they cannot trigger or influence its outgoing
requests.
"""

from __future__ import annotations

import argparse
import json
import time
from pathlib import Path
from typing import NoReturn

import structlog

from hsm_pool import limits
from hsm_pool.common import logs
from hsm_pool.common.network import http_client
from hsm_pool.identity.issuer_key_cache import KeyCache, KeySource, check_url
from hsm_pool.partition.tokens.issuer_keys import KeysUnavailable, error_in, parse_key_set

_QUOTED_LENGTH_MAX = 200
_HEADERS = {"User-Agent": "mhsm"}
"""Some web firewalls reject a request without one."""
_log = structlog.get_logger()


class FetchFailed(Exception):
    """The key set could not be fetched."""


def refresh(source: KeySource, cache: KeyCache) -> float:
    """Download the issuer's keys into the cache, and return the seconds until the next refresh.

    If the download fails, the error is recorded in the cache instead of being raised.
    """
    error = ""
    try:
        _update(source, cache)
    except FetchFailed as failed:
        error = str(failed)
    except OSError as failed:
        error = f"cannot write {cache.keys_file}: {failed.strerror}"
    if error:
        _log.warning("issuer keys were not refreshed", reason=error)
    try:
        cache.expire()
        cache.set_error(error)
    except OSError as failed:
        _log.warning("cannot record the refresh", reason=failed.strerror)
    return min(source.refresh_seconds, limits.TOKEN_KEYS_RETRY_SECONDS) if error else source.refresh_seconds


def _update(source: KeySource, cache: KeyCache) -> None:
    url = source.url or _discover(source)
    content = _get(url, source.ca_file, limits.TOKEN_KEYS_REMOTE_FETCH_SECONDS)
    has_keys = _has_keys(url, content)
    cache.store(content)  # even without a usable key: the issuer has withdrawn the previous ones
    if not has_keys:
        raise FetchFailed(f"{url}: {error_in(content)}")


def error_of(url: str, ca_file: str) -> str:
    """Fetch a key set as a partition does, and return why it or one of its keys is unusable, or ""."""
    try:
        error = error_in(_get(url, ca_file, limits.TOKEN_KEYS_FETCH_SECONDS))
    except FetchFailed as failed:
        return str(failed)
    return error and f"{url}: {error}"


def _has_keys(url: str, content: bytes) -> bool:
    try:
        return bool(parse_key_set(content))
    except KeysUnavailable:
        raise FetchFailed(
            f"{url}: the response is not a JSON key set with at most {limits.TOKEN_KEYS_MAX} keys"
        ) from None


def _discover(source: KeySource) -> str:
    """Return the ``jwks_uri`` of the issuer's configuration (OpenID Connect Discovery 1.0, section 4)."""
    url = source.first_url
    try:
        document = json.loads(_get(url, source.ca_file, limits.TOKEN_KEYS_REMOTE_FETCH_SECONDS))
        issuer, keys_url = document["issuer"], document["jwks_uri"]
    except (ValueError, KeyError, TypeError, RecursionError):
        raise FetchFailed(
            f"{url}: the response is not an OpenID configuration with 'issuer' and 'jwks_uri'"
        ) from None
    if issuer != source.issuer:
        raise FetchFailed(f"{url}: the OpenID configuration names another issuer: {_quote(issuer)}")
    try:
        return check_url("jwks_uri", keys_url)
    except ValueError as error:
        raise FetchFailed(f"{url}: invalid OpenID configuration: {error}") from None


def _get(url: str, ca_file: str, seconds: float) -> bytes:
    try:
        tls, bytes_max = http_client.tls_context(ca_file), limits.TOKEN_KEYS_BYTES_MAX
        response = http_client.request(
            "GET", url, None, _HEADERS, tls=tls, timeout_seconds=seconds, bytes_max=bytes_max
        )
    except (OSError, ValueError) as error:
        raise FetchFailed(f"{url}: the request failed: {_quote(error)}") from None
    if not response.is_success:
        raise FetchFailed(f"{url}: the request failed with HTTP status {response.status}")
    return response.body


def _quote(value: object) -> str:
    """Shorten a value and escape its control characters, so that text from a server is safe to log."""
    return str(value)[:_QUOTED_LENGTH_MAX].encode("unicode_escape").decode()


def main() -> NoReturn:
    """Refresh the keys until the process is terminated."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data-dir", type=Path, required=True)
    parser.add_argument("--source", type=json.loads, required=True, help="a KeySource as JSON")
    arguments = parser.parse_args()
    logs.configure()
    source, cache = KeySource(**arguments.source), KeyCache(arguments.data_dir)
    while True:
        time.sleep(refresh(source, cache))


if __name__ == "__main__":
    main()
