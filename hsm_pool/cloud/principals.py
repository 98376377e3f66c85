"""Issues credentials and access tokens for the principals of the simulated Entra ID tenant.

Principals do not have to be created: any name can be used. A principal's object id and secret are derived
from its name, and its client id equals its object id, so nothing is stored for it.
"""

from __future__ import annotations

import hmac
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import ECKey

from hsm_pool import limits
from hsm_pool.client import development_client
from hsm_pool.common import azure_hosts
from hsm_pool.common.guids import GUID

OWNERS: Final = (development_client.NAME, "administrator")
"""The principals that may perform every management action without a role assignment."""
_FEDERATION_ISSUER: Final = "urn:mhsm:workload-identity"
_FEDERATION_AUDIENCE: Final = "api://AzureADTokenExchange"
_SEPARATOR: Final = "~"


@dataclass(frozen=True, slots=True)
class AccessToken:
    """A signed token, and when it expires (Unix seconds)."""

    value: str = field(repr=False)
    expires_at: int


@dataclass(frozen=True, slots=True)
class Caller:
    """The principal that an access token identifies."""

    object_id: str
    is_owner: bool = False
    """Whether it is one of ``OWNERS``."""
    name: str = ""
    """The name from which its object id is derived, as for ``mhsm run --as``; otherwise ""."""
    tenant_id: str = ""
    """The tenant to which it signed in."""

    @property
    def is_named(self) -> bool:
        """Whether the principal exists by its name alone, rather than in the directory."""
        return bool(self.name)


class Principals:
    """Issues and verifies credentials. Thread-safe.

    Args:
        pool_id: Identifies the tenant.
        signing_key: Signs tokens.
        secret_key: The HMAC key from which secrets are derived.
        development_secret: The secret of the development client, the pool's built-in service principal. The
            pool's own token issuer accepts the same secret.
        now: Returns Unix seconds.
        development_client_id: An additional client id for the development client, if the user chose one.
    """

    def __init__(
        self,
        pool_id: str,
        signing_key: ECKey,
        secret_key: bytes,
        development_secret: str,
        now: Callable[[], float] = time.time,
        development_client_id: str = "",
    ) -> None:
        self.tenant_id = str(uuid.UUID(pool_id))
        self._pool_id = pool_id
        self._signing_key = signing_key
        self._secret_key = secret_key
        self._development_secret = development_secret
        self._now = now
        self._development_client_id = development_client_id

    def object_id(self, name: str) -> str:
        """Return the object id of the named principal. The same GUID is also its client id."""
        return development_client.object_id(self._pool_id, name)

    def has_client_id(self, name: str, client_id: str) -> bool:
        """Return whether a principal can sign in with this client id."""
        chosen = self._development_client_id if name == development_client.NAME else ""
        return bool(client_id) and client_id.lower() in {self.object_id(name), chosen}

    def key_set(self) -> dict[str, Any]:
        """Return the public keys that verify access tokens (JWKS)."""
        return {"keys": [self._signing_key.as_dict(private=False)]}

    def credentials(self, name: str) -> dict[str, str]:
        """Return a principal's client id, its secret and a token for workload identity."""
        claims = {"iss": _FEDERATION_ISSUER, "aud": _FEDERATION_AUDIENCE, "sub": name}
        return {
            "client_id": self.object_id(name),
            "client_secret": self._secret(name),
            "federated_token": self._sign(claims, limits.FEDERATED_TOKEN_SECONDS).value,
        }

    def access_token(self, name: str, audience: str, tenant: str = "") -> AccessToken:
        """Return a token with the claims that Entra ID gives a service principal.

        If ``tenant``, the tenant of the sign-in URL, is a GUID, it becomes the ``tid`` claim. Terraform takes
        its own tenant ID from that claim. The issuer is always the pool's tenant.
        """
        object_id = self.object_id(name)
        claims = {
            "iss": azure_hosts.token_issuer(self.tenant_id),
            "aud": audience,
            "tid": tenant if GUID.fullmatch(tenant) else self.tenant_id,
            **dict.fromkeys(("oid", "sub", "appid"), object_id),
            "app_displayname": name,
            "idtyp": "app",
            "ver": "1.0",
        }
        return self._sign(claims, limits.DEVELOPMENT_TOKEN_SECONDS)

    def name_of_secret(self, secret: str) -> str | None:
        """Return the name of the principal that has this client secret, or None if the secret is invalid."""
        if not (secret and secret.isascii()):
            return None
        if hmac.compare_digest(secret, self._development_secret):  # a chosen one may contain the separator
            return development_client.NAME
        name = secret.partition(_SEPARATOR)[0]
        if not development_client.PRINCIPAL_NAME.fullmatch(name):
            return None
        return name if hmac.compare_digest(secret, self._secret(name)) else None

    def name_of_federated_token(self, token: str) -> str | None:
        """Return the name of the principal that a workload identity token identifies, or None if invalid."""
        return self._claims(token, _FEDERATION_ISSUER).get("sub")

    def caller(self, token: str) -> Caller | None:
        """Return the principal that an access token identifies, or None if the token is invalid.

        The token's audience is not checked.
        """
        claims = self._claims(token, azure_hosts.token_issuer(self.tenant_id))
        if "app_displayname" not in claims:
            return None
        name = claims["app_displayname"] if self.object_id(claims["app_displayname"]) == claims["oid"] else ""
        return Caller(claims["oid"], name in OWNERS, name, claims["tid"])

    def _secret(self, name: str) -> str:
        if name == development_client.NAME:
            return self._development_secret
        return name + _SEPARATOR + hmac.digest(self._secret_key, name.encode(), "sha256").hex()

    def _sign(self, claims: dict[str, str], seconds: int) -> AccessToken:
        now = int(self._now())
        header = {"alg": "ES256", "kid": self._signing_key.kid, "typ": "JWT"}
        times = {"iat": now, "nbf": now, "exp": now + seconds}
        signed = jwt.encode(header, {**claims, **times}, self._signing_key, algorithms=["ES256"])
        return AccessToken(signed, now + seconds)

    def _claims(self, token: str, issuer: str) -> dict[str, Any]:
        """Return the claims of a token, or nothing if it is invalid."""
        try:
            claims = jwt.decode(token, self._signing_key, algorithms=["ES256"]).claims
        except (JoseError, ValueError, TypeError, KeyError, RecursionError):
            return {}
        return claims if claims["iss"] == issuer and claims["exp"] > self._now() else {}
