"""Issues credentials and access tokens for the principals of the simulated Entra ID tenant.

A *named* principal does not have to be created: any name can be used. Its object id and secret are derived
from its name, and its client id equals its object id, so nothing is stored for it. Microsoft's applications
are named principals with a fixed client id. All other principals are in the directory, and have random ids.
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
from hsm_pool.cloud.tenant.directory import Directory, Principal
from hsm_pool.cloud.tenant.microsoft_principals import MicrosoftPrincipals
from hsm_pool.common.azure import azure_hosts, microsoft_applications
from hsm_pool.common.guids import GUID
from hsm_pool.common.settings import POLICY_EXEMPT_CLAIM, PRIVATE_NETWORK_CLAIM, TRUSTED_SERVICE_CLAIM
from hsm_pool.data_directory import development_client

OWNERS: Final = (development_client.NAME, "administrator")
"""The principals that may perform every management action without a role assignment."""
_FEDERATION_ISSUER: Final = "urn:mhsm:workload-identity"
_FEDERATION_AUDIENCE: Final = "api://AzureADTokenExchange"
_SEPARATOR: Final = "~"
_IDENTITY_PREFIX: Final = "_"
"""Precedes a managed identity's object id in its credentials. No name can start with it."""
_APP_PREFIX: Final = "app."
"""Precedes an app's hexadecimal resource key in its secret. No name contains a period."""


@dataclass(frozen=True, slots=True)
class AccessToken:
    """A signed token, and when it expires (Unix seconds)."""

    value: str = field(repr=False)
    expires_at: int


@dataclass(frozen=True, slots=True)
class Caller:
    object_id: str
    is_owner: bool = False
    name: str = ""
    """The name from which its object id is derived, as for ``mhsm run --as``; otherwise ""."""
    audience: str = ""
    """The resource for which its token was issued."""

    @property
    def is_named(self) -> bool:
        """Whether the principal exists by its name alone, rather than in the directory."""
        return bool(self.name)


class Principals:
    """Issues and verifies credentials. Thread-safe.

    Secrets are derived from the HMAC key ``secret_key``. The pool's own token issuer also accepts
    ``development_secret``. ``development_client_id`` is an additional id, if the user chose one. ``now``
    returns Unix seconds.
    """

    def __init__(
        self,
        pool_id: str,
        signing_key: ECKey,
        secret_key: bytes,
        development_secret: str,
        now: Callable[[], float] = time.time,
        development_client_id: str = "",
        *,
        directory: Directory,
    ) -> None:
        self.tenant_id = str(uuid.UUID(pool_id))
        self._pool_id = pool_id
        self._signing_key = signing_key
        self._secret_key = secret_key
        self._development_secret = development_secret
        self.now = now
        self.development_client_id = development_client_id
        self.directory = directory
        self.microsoft = MicrosoftPrincipals(self.tenant_id, directory)
        self.sign_in_seconds = limits.DEVELOPMENT_TOKEN_SECONDS
        """The lifetime of the tokens that the sign-in endpoints issue. A chaos test shortens it."""

    def object_id(self, name: str) -> str:
        """Return the object id of the named principal. The same GUID is also its client id."""
        return development_client.object_id(self._pool_id, name)

    def named(self, name: str) -> Principal:
        """Return the principal that exists by this name alone, or that of one of Microsoft's applications."""
        if application := microsoft_applications.find(name):
            return Principal(self.object_id(application.name), application.application_id, application.name)
        return Principal(self.object_id(name), self.object_id(name), name)

    def has_client_id(self, principal: Principal, client_id: str) -> bool:
        is_development = principal.object_id == self.object_id(development_client.NAME)
        chosen = self.development_client_id if is_development else ""
        return bool(client_id) and client_id.lower() in {principal.client_id, chosen}

    def key_set(self) -> dict[str, Any]:
        return {"keys": [self._signing_key.as_dict(private=False)]}

    def credentials(self, principal: Principal) -> dict[str, str]:
        """Return the client id, secret and workload identity token that ``mhsm run`` gives to a program.

        The principal is a named one or a managed identity. ``selecting_token`` is a workload identity token
        that can also select a managed identity; see ``default_sign_in``.
        """
        subject = _IDENTITY_PREFIX + principal.object_id if principal.resource_id else principal.display_name
        if principal.client_id in microsoft_applications.BY_ID:
            subject = principal.client_id  # its name may have spaces and periods
        claims = {"iss": _FEDERATION_ISSUER, "aud": _FEDERATION_AUDIENCE, "sub": subject}
        claims |= self._binding(subject)
        return {
            "client_id": principal.client_id,
            "client_secret": self._secret(subject),
            "federated_token": self._sign(claims, limits.FEDERATED_TOKEN_SECONDS).value,
            "selecting_token": self._sign(
                {**claims, "selecting": True}, limits.FEDERATED_TOKEN_SECONDS
            ).value,
        }

    def access_token(
        self,
        principal: Principal,
        audience: str,
        tenant: str = "",
        *,
        trusted_service: bool = False,
        private_network: bool = False,
        policy_exempt: bool = False,
        seconds: int = limits.DEVELOPMENT_TOKEN_SECONDS,
    ) -> AccessToken:
        """Return a token with the claims that Entra ID gives a service principal.

        If ``tenant``, the tenant of the sign-in URL, is a GUID, it becomes the ``tid`` claim. Terraform takes
        its own tenant ID from that claim. The issuer is always the pool's tenant.
        ``trusted_service`` and ``private_network`` let the token pass firewalls, so such a token must never
        be given to a caller.
        """
        claims: dict[str, Any] = {
            "iss": azure_hosts.token_issuer(self.tenant_id),
            "aud": audience,
            "tid": tenant if GUID.fullmatch(tenant) else self.tenant_id,
            **dict.fromkeys(("oid", "sub"), principal.object_id),
            "appid": principal.client_id,
            "app_displayname": principal.display_name,
            "idtyp": "app",
            "ver": "1.0",
            **self._group_claims(principal.object_id),
        }
        if principal.resource_id:
            claims["xms_mirid"] = principal.resource_id
        if trusted_service:
            claims[TRUSTED_SERVICE_CLAIM] = True
        if private_network:
            claims[PRIVATE_NETWORK_CLAIM] = True
        if policy_exempt:
            claims[POLICY_EXEMPT_CLAIM] = True
        return self._sign(claims, seconds)

    def by_secret(self, secret: str) -> Principal | None:
        """Return the principal to which :meth:`credentials` gave this secret, if it still exists."""
        if not (secret and secret.isascii()):
            return None
        if hmac.compare_digest(secret, self._development_secret):  # a chosen one may contain the separator
            return self.named(development_client.NAME)
        subject = secret.partition(_SEPARATOR)[0]
        if not development_client.PRINCIPAL_NAME.fullmatch(subject.removeprefix(_IDENTITY_PREFIX)):
            return None
        return self._by_subject(subject) if hmac.compare_digest(secret, self._secret(subject)) else None

    def app_secret(self, resource_key: str) -> str:
        """Return the secret that identifies an app at the managed identity endpoint."""
        return self._secret(_APP_PREFIX + resource_key.encode().hex())

    def app_by_secret(self, secret: str) -> str:
        """Return the resource key for which :meth:`app_secret` returned this secret, or ""."""
        subject = secret.partition(_SEPARATOR)[0]
        if (
            secret.isascii()
            and subject.startswith(_APP_PREFIX)
            and hmac.compare_digest(secret, self._secret(subject))
        ):
            return bytes.fromhex(subject.removeprefix(_APP_PREFIX)).decode()
        return ""

    def by_federated_token(self, token: str, *, selecting: bool = False) -> Principal | None:
        """Return the principal to which :meth:`credentials` gave this token, if it still exists."""
        claims = self._claims(token, _FEDERATION_ISSUER)
        if not claims or (selecting and "selecting" not in claims):
            return None
        is_current = self._binding(claims["sub"]).items() <= claims.items()
        return self._by_subject(claims["sub"]) if is_current else None

    def caller(self, token: str) -> Caller | None:
        """Return the principal that an access token identifies, or None if the token is invalid.

        Each service must check the audience.
        """
        claims = self._claims(token, azure_hosts.token_issuer(self.tenant_id))
        if "app_displayname" not in claims:
            return None
        name = claims["app_displayname"] if self.object_id(claims["app_displayname"]) == claims["oid"] else ""
        return Caller(claims["oid"], name in OWNERS, name, claims["aud"])

    def _group_claims(self, object_id: str) -> dict[str, Any]:
        groups = self.microsoft.groups(object_id)
        if len(groups) <= limits.TOKEN_GROUPS_MAX:
            return {"groups": groups} if groups else {}
        endpoint = f"https://{azure_hosts.GRAPH}/v1.0/directoryObjects/{object_id}/getMemberGroups"
        return {"_claim_names": {"groups": "src1"}, "_claim_sources": {"src1": {"endpoint": endpoint}}}

    def _by_subject(self, subject: str) -> Principal | None:
        if subject.startswith(_IDENTITY_PREFIX):
            return self.directory.by_object_id(subject.removeprefix(_IDENTITY_PREFIX))
        if not self.microsoft.may_sign_in(subject):
            return None
        return self.named(subject)

    def _secret(self, subject: str) -> str:
        if subject == development_client.NAME:
            return self._development_secret
        return subject + _SEPARATOR + hmac.digest(self._secret_key, subject.encode(), "sha256").hex()

    def _binding(self, subject: str) -> dict[str, str]:
        """Return the claims that make a workload identity token invalid once its subject has a new secret."""
        if subject != development_client.NAME:  # no other secret can be replaced
            return {}
        message = b"\0" + self._development_secret.encode()  # no subject begins with this byte
        return {"secret_id": hmac.digest(self._secret_key, message, "sha256").hex()}

    def _sign(self, claims: dict[str, Any], seconds: int) -> AccessToken:
        now = int(self.now())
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
        return claims if claims["iss"] == issuer and claims["exp"] > self.now() else {}
