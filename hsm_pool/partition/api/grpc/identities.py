"""Authenticates gRPC callers by client certificate or by bearer token."""

from __future__ import annotations

from functools import lru_cache

import grpc

from hsm_pool.common.azure import token_audience
from hsm_pool.common.azure.compat_rules import TOKEN_AUDIENCE
from hsm_pool.errors import Unauthenticated
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.pipeline.authorization import Caller, identify
from hsm_pool.partition.services.pipeline.bearer_tokens import BearerAuthenticator
from hsm_pool.partition.tokens import audiences


class CertificateIdentities:
    """Authenticates callers on listeners that require a client certificate."""

    def __init__(self, pool_id: str) -> None:
        # A certificate always maps to the same identity, so the result is cached.
        self._identify = lru_cache(maxsize=1_024)(
            lambda uris: identify([uri.decode() for uri in uris], pool_id)
        )

    def __call__(self, context: grpc.ServicerContext) -> Caller:
        return self._identify(tuple(context.auth_context().get("peer_uri", ())))


class TokenIdentities:
    """Authenticates callers by the bearer token in the ``authorization`` metadata.

    One call can address both the Managed HSM and vaults, so a token for either is accepted.
    """

    def __init__(self, authenticator: BearerAuthenticator, compatibility: Compatibility) -> None:
        self._compatibility = compatibility
        self._authenticator = authenticator

    def __call__(self, context: grpc.ServicerContext) -> Caller:
        presented = [value for name, value in context.invocation_metadata() if name == "authorization"]
        if len(presented) != 1 or not isinstance(presented[0], str):
            raise Unauthenticated("the authorization metadata must contain exactly one bearer token")
        caller = self._authenticator.identify(presented[0])
        if caller.audience and not audiences.is_key_vault(caller.audience):
            message = token_audience.mismatch(caller.audience, " or ".join(audiences.Service))
            self._compatibility.record(TOKEN_AUDIENCE, "", message)
            if self._compatibility.enforces(TOKEN_AUDIENCE):
                raise Unauthenticated(TOKEN_AUDIENCE.explanation(message))
        return caller
