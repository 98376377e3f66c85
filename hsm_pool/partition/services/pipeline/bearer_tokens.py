"""Bearer token authentication (RFC 6750) for all APIs.

A token always authenticates its caller as an external client, never as a partition, node agent or fabric
controller.
"""

from __future__ import annotations

import math
from functools import lru_cache

from hsm_pool.errors import Unauthenticated
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.services.pipeline.authorization import Caller
from hsm_pool.partition.services.pipeline.operations import Kind
from hsm_pool.partition.tokens.audiences import Service
from hsm_pool.partition.tokens.trusted_issuers import TwoIssuers
from hsm_pool.partition.tokens.verification import Bearer, TokenVerifier, token_digest

_SCHEME = "bearer "
_NO_DEADLINE = Deadline(math.inf)


class BearerAuthenticator:
    def __init__(self, verifier: TokenVerifier | TwoIssuers) -> None:
        self._verifier = verifier

    def identify(
        self,
        authorization: str,
        deadline: Deadline = _NO_DEADLINE,
        service: Service | None = None,
        last_token: dict[str, bytes] | None = None,
    ) -> Caller:
        """Verify the bearer token in an Authorization header and return its caller.

        Verifying a token that is not cached may block. ``last_token`` is a per-connection cache that maps the
        previous header to its token's digest, so that a repeated token is not hashed again. The token's
        validity is still checked for each request.

        Raises:
            Unauthenticated: The header has no bearer token, or the token is invalid.
        """
        # Unlike a string comparison, a dictionary lookup takes no longer for a partly matching token.
        digest = last_token.get(authorization) if last_token else None
        if digest is None:
            digest = token_digest(_token(authorization))
            if last_token is not None:
                last_token.clear()
                last_token[authorization] = digest
        known = self._verifier.known(digest, service)
        if known is None:
            deadline.may_block()
            known = self._verifier.verify(_token(authorization), service)
        return _caller(known)


def _token(authorization: str) -> str:
    if authorization[: len(_SCHEME)].lower() != _SCHEME:
        raise Unauthenticated("the authorization scheme must be Bearer")
    return authorization[len(_SCHEME) :].strip(" ")  # RFC 6750, 2.1: one or more spaces


@lru_cache(maxsize=1_024)
def _caller(bearer: Bearer) -> Caller:
    return Caller(
        f"token/{bearer.principals[0]}",
        Kind.CLIENT,
        principals=bearer.principals,
        expires_at=bearer.expires_at,
        groups_omitted=bearer.groups_omitted,
        audience=bearer.audience,
        private_network=bearer.private_network,
        public_address=bearer.public_address,
        trusted_service=bearer.trusted_service,
        application_id=bearer.application_id,
        policy_exempt=bearer.policy_exempt,
        is_provisional=bearer.is_provisional,
    )
