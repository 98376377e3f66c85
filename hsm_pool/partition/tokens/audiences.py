"""The audiences of Managed HSM and Key Vault tokens in Azure's public cloud.

Entra ID sets ``aud`` to the resource URL as the client spelled it (v1.0 tokens), or to the resource's
application ID (v2.0 tokens). If a pool is configured with an audience of either service, it also accepts
tokens for the other service, but only in requests to that other service. Any other configured audience must
match exactly.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final


class Service(StrEnum):
    """An Azure service; the value is the resource URL in its WWW-Authenticate challenge."""

    MANAGED_HSM = "https://managedhsm.azure.net"
    VAULT = "https://vault.azure.net"


_APPLICATION_IDS: Final = {
    Service.MANAGED_HSM: "589d5083-6f11-4d30-a62a-a4b316a14abf",
    Service.VAULT: "cfa8b339-82a2-471a-a3c9-0fc0be7a4093",
}
_SERVICES: Final = {
    audience: service
    for service, application_id in _APPLICATION_IDS.items()
    for audience in (service.value, f"{service.value}/", application_id)
}


def service_for(vault: str) -> Service:
    """Return the service that a request addresses, given its vault name ("" for the Managed HSM)."""
    return Service.VAULT if vault else Service.MANAGED_HSM


def resource(configured: str, service: Service) -> str:
    """Return the resource URL for a service's WWW-Authenticate challenge, given the pool's token audience."""
    return service.value if configured in _SERVICES else configured


def accepted(configured: str, service: Service | None) -> frozenset[str]:
    """Return the audiences that a request may present.

    The ``configured`` audience belongs to Managed HSM or to Key Vault. Tokens for that service are accepted
    for all requests. Tokens for the other service are accepted only for requests to that other service. So a
    pool configured for Managed HSM does not accept a Key Vault token for the HSM.

    Args:
        configured: The pool's audience.
        service: The service that the request addresses; None if that is not known yet, as in gRPC.
    """
    if configured not in _SERVICES:
        return frozenset({configured})
    services = (_SERVICES[configured], service)
    return frozenset(audience for audience, owner in _SERVICES.items() if owner in services)
