"""Handles the effects of ``--credential all``, which sets the variables of every sign-in method at once.

An SDK then prefers the secret or the federated token to the managed identity endpoint, even if the program
selects a managed identity. If the SDK sends the selector as its client ID, the selection is honored. If it
drops the selector, the request looks like any other, so it can only be reported.
"""

from __future__ import annotations

import threading
from collections import deque
from typing import Final

from hsm_pool.cloud.sign_in.managed_identity import ManagedIdentities
from hsm_pool.cloud.tenant.directory import Principal
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.audit import run_tags
from hsm_pool.data_directory import development_client

_SIGN_INS_MAX: Final = 1024


class DefaultSignIn:
    """Implements ``entra.SignInHooks``. Thread-safe."""

    def __init__(self, principals: Principals, identities: ManagedIdentities) -> None:
        self._principals = principals
        self._identities = identities
        self._lock = threading.Lock()
        self._sign_ins: deque[tuple[float, str]] = deque(maxlen=_SIGN_INS_MAX)
        """The Unix time in milliseconds and the run tags of recent sign-ins as the development client."""

    def select(self, client_id: str, assertion: str) -> Principal | None:
        own = self._principals.by_federated_token(assertion, selecting=True)
        if own is None or not client_id or self._principals.has_client_id(own, client_id):
            return None
        return self._identities.select_by_any_id(own, client_id)

    def record(self, principal: Principal, user_agent: str) -> None:
        is_development = principal.object_id == self._principals.object_id(development_client.NAME)
        if is_development and "azsdk-" in user_agent:
            with self._lock:
                self._sign_ins.append((self._principals.now() * 1000, run_tags.parse(user_agent)))

    def may_have_dropped_selector(self, since_ms: int, run_id: str, client_id: str) -> bool:
        """Return whether a run may have got the development client instead of a user-assigned identity.

        ``client_id`` is the inherited value of AZURE_CLIENT_ID, which the run replaced.
        """
        directory = self._principals.directory
        with self._lock:
            used = any(at >= since_ms and run_tags.may_belong(runs, run_id) for at, runs in self._sign_ins)
        return any(
            identity.client_id == client_id.lower()
            or (used and "/userassignedidentities/" in identity.resource_id.lower())
            for identity in directory.managed_identities()
        )
