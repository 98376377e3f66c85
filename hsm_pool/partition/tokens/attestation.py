"""Verifies attestation tokens: JWTs in which an attestation authority describes an environment.

These are the tokens of Azure's secure key release. Besides its claims, a token carries the environment's
public key in ``x-ms-runtime.keys``, and the released key is encrypted to it. Only the authorities in the
pool's configuration are trusted, even if a release policy names others. URLs in a token or policy are never
fetched.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from cryptography.hazmat.primitives.asymmetric import rsa
from joserfc import jws
from joserfc.errors import JoseError

from hsm_pool import limits
from hsm_pool.common.azure import development_authority
from hsm_pool.common.settings import AttestationAuthority
from hsm_pool.errors import KeyReleaseRefused, Unauthenticated
from hsm_pool.partition.core.keys.release_policy import same_authority
from hsm_pool.partition.tokens.issuer_keys import IssuerKeys
from hsm_pool.partition.tokens.verification import verified_claims
from security_domain.encoding import decode
from security_domain.errors import InvalidFile

_VERIFICATION_ERRORS = (
    *(Unauthenticated, JoseError, InvalidFile),
    *(ValueError, TypeError, KeyError, AttributeError, RecursionError),
)
_RSA_BITS = range(2048, 4096 + 1)
_EXPONENT_MAX = 2**32


@dataclass(frozen=True, slots=True)
class Target:
    """The environment that a key is released to, as described by a verified attestation token."""

    authority: str
    claims: Mapping[str, Any]
    key_id: str
    public_key: rsa.RSAPublicKey


class AttestationVerifier:
    """Verifies tokens of the configured authorities. Thread-safe.

    ``now`` returns Unix seconds. ``token_issuer`` is the URL of the development issuer, which hosts the
    development authority, or "".
    """

    def __init__(
        self,
        authorities: Sequence[AttestationAuthority],
        now: Callable[[], float] = time.time,
        token_issuer: str = "",
    ) -> None:
        self._keys = {entry.issuer: IssuerKeys(entry.keys, entry.keys_ca_file) for entry in authorities}
        self._now = now
        self._configured = {issuer.removesuffix("/") for issuer in self._keys}
        own = token_issuer + development_authority.ISSUER_PATH
        self._development = own if token_issuer and own in self._keys else None

    def resolve_authority(self, name: str) -> str:
        """Map an attestation authority named in a key's release policy to the authority to use in this pool.

        Each pool has its own built-in development authority. If a key was restored from another pool, its
        policy may still name the development authority of that pool. Such a name is mapped to this pool's
        development authority, unless this pool's configuration lists an authority with that name. All other
        names are returned unchanged.
        """
        if name.removesuffix("/") in self._configured or not development_authority.is_development_authority(
            name
        ):
            return name
        return self._development or name

    def verify(self, token: str) -> Target:
        """Verify a token and return the environment that it attests.

        Raises:
            KeyReleaseRefused: The token is invalid or untrusted. The cause is deliberately not reported.
        """
        try:
            claimed = _claimed_issuer(token)
            issuer = self._issuer_of(claimed)
            claims = verified_claims(token, self._keys[issuer], claimed, self._now())
            key_id, public_key = _encryption_key(claims)
        except _VERIFICATION_ERRORS:
            raise KeyReleaseRefused from None
        return Target(issuer, claims, key_id, public_key)

    def _issuer_of(self, claimed: str) -> str:
        """Find the configured authority for an issuer: by exact match, or ignoring a trailing slash."""
        if claimed in self._keys:
            return claimed
        for issuer in self._keys:
            if same_authority(issuer, claimed):
                return issuer
        raise KeyError


def _claimed_issuer(token: str) -> str:
    """Return a token's unverified ``iss`` claim, which is used only to select the verification keys."""
    if len(token) > limits.TOKEN_BYTES_MAX:
        raise ValueError
    issuer = json.loads(jws.extract_compact(token.encode()).payload)["iss"]
    if not isinstance(issuer, str):
        raise TypeError
    return issuer


def _encryption_key(claims: Mapping[str, Any]) -> tuple[str, rsa.RSAPublicKey]:
    """Return the ID and public key of the first RSA encryption key in ``x-ms-runtime.keys``."""
    for entry in claims["x-ms-runtime"]["keys"]:
        uses = {entry.get("use"), entry.get("key_use")}
        if entry.get("kty") != "RSA" or not ("enc" in uses or "encrypt" in entry.get("key_ops", [])):
            continue
        modulus_bytes, key_id = decode(entry["n"]), entry.get("kid", "")
        if len(modulus_bytes) > _RSA_BITS[-1] // 8 or not isinstance(key_id, str):
            raise ValueError
        exponent, modulus = int.from_bytes(decode(entry["e"]), "big"), int.from_bytes(modulus_bytes, "big")
        if modulus.bit_length() not in _RSA_BITS or exponent >= _EXPONENT_MAX:
            raise ValueError
        return key_id, rsa.RSAPublicNumbers(exponent, modulus).public_key()
    raise KeyError("the token's 'x-ms-runtime.keys' claim contains no RSA encryption key")
