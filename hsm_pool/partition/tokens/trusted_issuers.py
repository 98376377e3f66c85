"""Selects the token issuers that a partition trusts: the configured one and the simulated Entra ID tenant."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from dataclasses import replace

from hsm_pool import limits
from hsm_pool.common.azure import azure_hosts, cloud_identity
from hsm_pool.common.settings import PartitionSettings, TokenSettings
from hsm_pool.partition.tokens.audiences import Service
from hsm_pool.partition.tokens.issuer_keys import IssuerKeys
from hsm_pool.partition.tokens.verification import Bearer, TokenVerifier
from security_domain.encoding import decode
from security_domain.errors import InvalidFile


class TwoIssuers:
    """Verifies tokens from two issuers: the simulated Entra ID tenant and the pool's configured issuer.

    A token's ``iss`` claim selects the issuer. Tokens from the simulated tenant are accepted with any
    audience. Thread-safe.
    """

    def __init__(
        self,
        configured: TokenVerifier,
        cloud: cloud_identity.CloudIdentity,
        now: Callable[[], float] = time.time,
    ) -> None:
        self._configured = configured
        settings = replace(configured.settings, issuer=azure_hosts.token_issuer(cloud.tenant_id))
        self._cloud = TokenVerifier(settings, IssuerKeys(cloud.token_keys_file, ""), now, any_audience=True)

    def known(self, digest: bytes, service: Service | None = None) -> Bearer | None:
        """See :meth:`TokenVerifier.known`."""
        return self._configured.known(digest, service) or self._cloud.known(digest, service)

    def verify(self, token: str, service: Service | None = None) -> Bearer:
        """Verify a token and return the caller's identity.

        Raises:
            Unauthenticated: The token is not valid.
        """
        from_cloud = _claimed_issuer(token) == self._cloud.settings.issuer
        return (self._cloud if from_cloud else self._configured).verify(token, service)


def token_verifier(
    settings: PartitionSettings, tokens: TokenSettings, now: Callable[[], float] = time.time
) -> TokenVerifier | TwoIssuers:
    """Create the bearer token verifier for one of a partition's listeners."""
    configured = TokenVerifier(tokens, IssuerKeys(tokens.keys, tokens.keys_ca_file), now)
    cloud = cloud_identity.load(settings)
    return TwoIssuers(configured, cloud, now) if cloud else configured


def _claimed_issuer(token: str) -> object:
    """Return a token's ``iss`` claim without verifying it; None if it has none."""
    try:
        return json.loads(decode(token[: limits.TOKEN_BYTES_MAX].split(".")[1]))["iss"]
    except (InvalidFile, ValueError, LookupError, TypeError, RecursionError):
        return None
