"""The development attestation authority, which signs any claims that the caller supplies.

It stands in for Microsoft Azure Attestation, but does not verify the claims. It runs in the process of the
development token issuer. It has its own signing key and issuer name, so an attestation token cannot be used
as a bearer token, or the reverse. It exists only in pools with the development profile.
"""

from __future__ import annotations

import time
from typing import Any

from joserfc import jwt
from joserfc.jwk import ECKey

from hsm_pool import limits
from hsm_pool.common.azure.development_authority import ISSUER_PATH

TOKEN_PATH = ISSUER_PATH + "/token"
_KEYS_MAX = 8


class AttestationAuthority:
    """Signs attestation tokens. ``issuer`` is the value of their ``iss`` claim."""

    def __init__(self, issuer: str, key: ECKey) -> None:
        self._issuer = issuer
        self._key = key

    def key_set(self) -> dict[str, Any]:
        return {"keys": [self._key.as_dict(private=False)]}

    def token(self, request: dict[str, Any]) -> dict[str, Any]:
        """Return an attestation token for the request {"claims": {...}, "keys": [JWK, ...]}.

        Raises:
            ValueError: claims is not an object, or keys is not an array or is too long.
        """
        claims, keys = request.get("claims"), request.get("keys")
        if not isinstance(claims, dict) or not isinstance(keys, list) or len(keys) > _KEYS_MAX:
            raise ValueError(
                f"'claims' must be an object, and 'keys' must be an array of at most {_KEYS_MAX} keys"
            )
        now = int(time.time())
        expires = now + limits.DEVELOPMENT_TOKEN_SECONDS
        payload = {
            **claims,
            "iss": self._issuer,
            "iat": now,
            "nbf": now,
            "exp": expires,
            "x-ms-runtime": {"keys": keys},
        }
        header = {"alg": "ES256", "kid": self._key.kid, "typ": "JWT"}
        return {
            "attestation_token": jwt.encode(header, payload, self._key, algorithms=["ES256"]),
            "exp": expires,
        }
