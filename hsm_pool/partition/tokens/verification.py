"""Verifies bearer tokens: JWTs (RFC 7519) in Entra ID's format from one configured issuer.

The algorithm must be in a fixed list and match the issuer's key. Nothing else in the token's header is
trusted (RFC 8725).
"""

from __future__ import annotations

import hashlib
import sys
import time
from collections.abc import Callable
from ipaddress import IPv4Address
from typing import Any, NamedTuple

from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import GuestProtocol
from joserfc.jws import JWSRegistry

from hsm_pool import limits
from hsm_pool.common.azure.administrator_role import HEADERS, PROVISIONAL
from hsm_pool.common.guids import GUID
from hsm_pool.common.settings import (
    POLICY_EXEMPT_CLAIM,
    PRIVATE_NETWORK_CLAIM,
    PUBLIC_ADDRESS_CLAIM,
    REQUESTED_RESOURCE_CLAIM,
    TRUSTED_SERVICE_CLAIM,
    TokenSettings,
)
from hsm_pool.errors import Unauthenticated
from hsm_pool.partition.tokens import audiences, group_overage
from hsm_pool.partition.tokens.audiences import Service
from hsm_pool.partition.tokens.issuer_keys import IssuerKey, IssuerKeys

ALGORITHMS = ("RS256", "ES256")
_CACHED_MAX = 1_024
"""The maximum number of cached verification results."""
# Unknown header parameters are ignored, as RFC 7515 requires.
_REGISTRY = JWSRegistry(HEADERS, algorithms=list(ALGORITHMS), strict_check_header=False)


class Bearer(NamedTuple):
    """The caller that a verified token identifies.

    ``principals`` holds the caller's object ID (or application ID), followed by the IDs of their groups.
    """

    principals: tuple[str, ...]
    expires_at: float
    """The expiry time in Unix seconds, including the allowed clock skew."""
    groups_omitted: bool = False
    """Whether the issuer left the groups out (group overage)."""
    audience: str = ""
    """The resource that the client requested from a development issuer. It does not affect access."""
    private_network: bool = False
    """Whether the token was issued to a program on the private network."""
    trusted_service: bool = False
    """Whether the token was issued to a simulated Azure service."""
    public_address: str = ""
    """The address that the network rules of vaults check in place of the connection's."""
    application_id: str = ""
    """The ``appid`` claim, or ``azp`` in a version 2 token; "" unless it is a GUID."""
    policy_exempt: bool = False
    """Whether Azure Policy must not deny the caller's writes of objects."""
    is_provisional: bool = False
    """Whether the token is valid only while the administrator's certificate has its role."""


def _public_address(claims: dict[str, Any]) -> str:
    address = claims.get(PUBLIC_ADDRESS_CLAIM)
    try:
        return "" if address is None else str(IPv4Address(str(address)))
    except ValueError:
        raise Unauthenticated(f"the token's {PUBLIC_ADDRESS_CLAIM} claim must be an IPv4 address") from None


class TokenVerifier:
    """Verifies the tokens of one issuer. Thread-safe. ``now`` returns Unix seconds."""

    def __init__(
        self,
        settings: TokenSettings,
        keys: IssuerKeys,
        now: Callable[[], float] = time.time,
        *,
        any_audience: bool = False,
    ) -> None:
        self.settings = settings
        self._any_audience = any_audience
        self._keys = keys
        self._now = now
        self._cache: dict[tuple[bytes, Service | None], tuple[float, Bearer]] = {}

    def known(self, digest: bytes, service: Service | None = None) -> Bearer | None:
        """Return the caller's identity for a token that was verified earlier, looked up by the token's hash.

        ``digest`` is the result of :func:`token_digest`. Return None if the token is not in the cache or has
        expired, or if the issuer's keys have since changed or are due for a refresh.
        """
        cached = self._cache.get((digest, service))
        if cached is None or cached[1].expires_at <= self._now():
            return None
        return cached[1] if (cached[0], True) == self._keys.age() else None

    def verify(self, token: str, service: Service | None = None) -> Bearer:
        """Verify a token, cache the result and return its caller. ``service`` is None if it is not known.

        Raises:
            Unauthenticated: The token is invalid, has the wrong audience or has malformed principal claims.
        """
        changed_at, _ = self._keys.age()
        claims = verified_claims(token, self._keys, self.settings.issuer, self._now())
        if not self._any_audience:
            self._check_audience(claims, service)
        subject = claims.get("oid", claims.get("appid"))
        groups = claims.get("groups", [])
        if not isinstance(groups, list) or len(groups) > limits.TOKEN_GROUPS_MAX:
            raise Unauthenticated(
                f"the token's groups claim must be a list of at most {limits.TOKEN_GROUPS_MAX} groups"
            )
        principals = [subject, *groups]
        if not all(isinstance(entry, str) and GUID.fullmatch(entry) for entry in principals):
            raise Unauthenticated("the token's oid (or appid) and groups claims must be GUIDs")
        expires_at = float(claims["exp"]) + limits.TOKEN_SKEW_SECONDS
        requested = claims.get("aud" if self._any_audience else REQUESTED_RESOURCE_CLAIM)
        application = claims.get("appid", claims.get("azp"))
        bearer = Bearer(
            principals=tuple(entry.lower() for entry in principals),
            expires_at=expires_at,
            groups_omitted=group_overage.is_indicated(claims),
            audience=requested if isinstance(requested, str) else "",
            private_network=claims.get(PRIVATE_NETWORK_CLAIM) is True,
            trusted_service=claims.get(TRUSTED_SERVICE_CLAIM) is True,
            public_address=_public_address(claims),
            application_id=application.lower()
            if isinstance(application, str) and GUID.fullmatch(application)
            else "",
            # Only the simulated tenant, whose tokens may have any audience, can grant an exemption.
            policy_exempt=self._any_audience and claims.get(POLICY_EXEMPT_CLAIM) is True,
            is_provisional=PROVISIONAL in claims,
        )
        if self._keys.age() == (changed_at, True):  # otherwise the keys changed during verification
            if len(self._cache) >= _CACHED_MAX:
                self._cache.clear()
            self._cache[token_digest(token), service] = (changed_at, bearer)
        return bearer

    def _check_audience(self, claims: dict[str, Any], service: Service | None) -> None:
        audience, expected = claims.get("aud"), self.settings.audience
        presented = audience if isinstance(audience, list) else [audience]
        accepted = audiences.accepted(expected, service)
        if not any(entry in presented for entry in accepted):
            expected = audiences.resource(expected, service) if service else expected
            raise Unauthenticated(f"the token is for another audience; expected {expected}")


def token_digest(token: str) -> bytes:
    """Return a token's SHA-256 hash, for use as a cache key, so that the cache holds no usable tokens."""
    return hashlib.sha256(token.encode("utf-8", "surrogatepass")).digest()


def verified_claims(token: str, keys: IssuerKeys, issuer: str, now: float) -> dict[str, Any]:
    """Verify a token's signature, issuer and validity at ``now`` (Unix seconds), and return its claims.

    Raises:
        Unauthenticated: The token is too large or malformed, or fails one of these checks.
    """
    if len(token) > limits.TOKEN_BYTES_MAX:
        raise Unauthenticated(f"the token is too large: it must be at most {limits.TOKEN_BYTES_MAX} bytes")

    def find(guest: GuestProtocol) -> IssuerKey:
        key_id = guest.headers().get("kid")
        if not isinstance(key_id, str):
            raise Unauthenticated("the token's header must have a key ID (kid)")
        return keys.find(key_id)

    try:
        decoded = jwt.decode(token, find, registry=_REGISTRY)
    except Unauthenticated:
        raise
    except (JoseError, ValueError, TypeError, KeyError, RecursionError):
        raise Unauthenticated("the token is malformed or was not signed by the configured issuer") from None
    if decoded.header.get("crit", [PROVISIONAL]) != [PROVISIONAL]:
        raise Unauthenticated("the token's header must not require unknown extensions (crit)")
    claims, skew = decoded.claims, limits.TOKEN_SKEW_SECONDS
    if claims.get("iss") != issuer:
        raise Unauthenticated("the token's iss claim must be the configured issuer")
    expires = _seconds(claims, "exp")
    if expires is None or expires + skew <= now:
        raise Unauthenticated("the token has expired or has no exp claim")
    for name in ("nbf", "iat"):
        begins = _seconds(claims, name)
        if begins is not None and begins - skew > now:
            raise Unauthenticated("the token is not valid yet")
    return claims


def _seconds(claims: dict[str, Any], name: str) -> float | None:
    value = claims.get(name)
    if value is None:
        return None
    # The comparison is false for NaN, the infinities and integers that are too large for a float.
    if isinstance(value, bool) or not isinstance(value, int | float) or not abs(value) <= sys.float_info.max:
        raise Unauthenticated(f"the token's {name} claim must be a number of seconds since the Unix epoch")
    return float(value)
