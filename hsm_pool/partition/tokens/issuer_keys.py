"""The public keys of a token issuer (JWKS, RFC 7517), fetched when they are needed.

A file is read again if it is used a second later. A URL is fetched again after some minutes, or for a token
with an unknown key ID, which may mean that the issuer has rotated its keys. That happens at most once every
few seconds, however many such tokens arrive. If the keys cannot be refreshed for too long, they are no longer
trusted.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable
from pathlib import Path

from joserfc.jwk import ECKey, RSAKey

from hsm_pool import limits
from hsm_pool.common.files import json_files
from hsm_pool.common.keys import key_sets
from hsm_pool.common.network import http_client
from hsm_pool.errors import InvalidField, PartitionStarting, Unauthenticated
from hsm_pool.partition.deadline import boot_time
from security_domain import saved_json
from security_domain.errors import UnreadableFile

IssuerKey = RSAKey | ECKey


class KeysUnavailable(Exception):
    """The issuer's keys could not be fetched or parsed."""


class IssuerKeys:
    """A cache of one issuer's signing keys, by key ID. Thread-safe.

    ``source`` is a file, or an https URL on loopback whose CA is in ``ca_file``. ``clock`` is monotonic.
    """

    def __init__(self, source: str, ca_file: str, clock: Callable[[], float] = boot_time) -> None:
        self._source = source
        self._ca_file = ca_file
        self._clock = clock
        self._is_url = source.startswith("https://")
        self._renewal_seconds = limits.TOKEN_KEYS_RENEWAL_SECONDS
        self._pause_seconds = limits.TOKEN_KEYS_PAUSE_SECONDS
        if not self._is_url:
            self._renewal_seconds = self._pause_seconds = limits.KEY_SET_CHECK_SECONDS
        self._content: bytes | None = None
        self._keys: dict[str, IssuerKey] = {}
        self._changed_at = float("-inf")
        self._fetched_at = float("-inf")
        self._tried_at = float("-inf")
        self._lock = threading.Lock()

    def age(self) -> tuple[float, bool]:
        """Return the time at which the keys last changed, and whether they are not yet due for a refresh.

        Cached token verification results must not be used once the keys are due for a refresh.
        """
        is_current = self._clock() - self._fetched_at <= self._renewal_seconds
        return self._changed_at, is_current  # read last, because a refresh sets it first

    def find(self, key_id: str) -> IssuerKey:
        """Return the key with this ID, refreshing the key set if the ID is unknown or the set is old.

        Raises:
            Unauthenticated: The issuer has no such key.
            PartitionStarting: The keys have never been fetched, or could not be refreshed for too long.
        """
        age = self._clock() - self._fetched_at
        if key_id not in self._keys or age > self._renewal_seconds:
            self._renew()
        if self._clock() - self._fetched_at > limits.TOKEN_KEYS_SECONDS_MAX:
            # The token may be valid: another partition, or this one shortly, may be able to verify it.
            raise PartitionStarting("the token issuer's signing keys are currently unavailable")
        key = self._keys.get(key_id)
        if key is None:
            raise Unauthenticated("the token is not signed by any known key of the issuer")
        return key

    def _renew(self) -> None:
        """Fetch the keys, unless that was tried very recently. On failure, keep the old keys."""
        with self._lock:
            if self._clock() - self._tried_at < self._pause_seconds:
                return
            self._tried_at = self._clock()
            try:
                content = self._read()
                if content != self._content:
                    self._keys = parse_key_set(content)
                    self._content, self._changed_at = content, self._clock()
                self._fetched_at = self._clock()
            except KeysUnavailable:
                return

    def _read(self) -> bytes:
        try:
            if self._is_url:
                return self._fetch()
            return json_files.read_content(Path(self._source))
        except (OSError, ValueError):
            raise KeysUnavailable from None

    def _fetch(self) -> bytes:
        response = http_client.request(
            "GET",
            self._source,
            tls=http_client.tls_context(self._ca_file),
            timeout_seconds=limits.TOKEN_KEYS_FETCH_SECONDS,
            bytes_max=limits.TOKEN_KEYS_BYTES_MAX,
        )
        if not response.is_success:
            raise KeysUnavailable
        return response.body


def parse_key_set(content: bytes) -> dict[str, IssuerKey]:
    """Return the supported signing keys of a JWKS, by key id.

    Raises:
        KeysUnavailable: The key set is malformed or too large.
    """
    return {each.id: each.key for each in _parse(content).keys}


def public_key_set(content: bytes) -> bytes:
    """Return a JWKS with only the public parts of the supported signing keys. Raise KeysUnavailable."""
    keys = [key.as_dict(private=False, kid=key_id) for key_id, key in parse_key_set(content).items()]
    return json.dumps({"keys": keys}, separators=(",", ":")).encode()


def error_in(content: bytes) -> str:
    """Return why a JWKS is invalid, has no usable key, or has signing keys that are skipped; or else ""."""
    try:
        key_set = _parse(content)
    except KeysUnavailable as error:
        return str(error)
    if not key_set.keys and not key_set.errors:
        return f"it has no RSA ({key_sets.RSA_BITS_MIN} bits or more) or P-256 signing key"
    return "; ".join(error.message for error in key_set.errors)


def _parse(content: bytes) -> key_sets.KeySet:
    if len(content) > limits.TOKEN_KEYS_BYTES_MAX:
        raise KeysUnavailable(f"it must not exceed {limits.TOKEN_KEYS_BYTES_MAX} bytes")
    try:
        document = saved_json.load(content)
    except UnreadableFile as error:
        raise KeysUnavailable(f"it must be a JSON key set (JWKS), but {error}") from None
    try:
        key_set = key_sets.read(document, by_id=True)
    except InvalidField as error:
        raise KeysUnavailable(error.message) from None
    if len(document["keys"]) > limits.TOKEN_KEYS_MAX:
        raise KeysUnavailable(f"it must not have more than {limits.TOKEN_KEYS_MAX} keys")
    return key_set
