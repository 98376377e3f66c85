"""The audiences of Managed HSM and Key Vault tokens in Azure's public cloud.

Entra ID sets ``aud`` to the resource URL as the client spelled it (v1.0 tokens), or to the resource's
application ID (v2.0 tokens).

A pool that is configured with a Managed HSM audience also accepts Key Vault tokens, but only in requests to a
vault. Likewise, a pool with a Key Vault audience accepts Managed HSM tokens only in requests to the Managed
HSM. If the pool is configured with any other audience, a token's ``aud`` must match it exactly.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final


class Service(StrEnum):
    """Each value is the resource URL that the service sends in its WWW-Authenticate challenge."""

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


def is_key_vault(audience: str) -> bool:
    """Return whether an audience is one of either service."""
    return audience in _SERVICES


def service_for(vault: str) -> Service:
    """Return the service that a request addresses, given its vault name ("" for the Managed HSM)."""
    return Service.VAULT if vault else Service.MANAGED_HSM


def resource(configured: str, service: Service) -> str:
    """Return the resource URL to send in the WWW-Authenticate challenge for ``service``.

    ``configured`` is the pool's token audience. If it is an audience of Key Vault or Managed HSM, the result
    is Azure's resource URL for ``service``. Otherwise the result is ``configured`` itself.
    """
    return service.value if configured in _SERVICES else configured


def accepted(configured: str, service: Service | None) -> frozenset[str]:
    """Return the token audiences that are accepted for a request, as the module describes.

    ``configured`` is the pool's audience. ``service`` is None if it is not known yet, as in gRPC.
    """
    if configured not in _SERVICES:
        return frozenset({configured})
    services = (_SERVICES[configured], service)
    return frozenset(audience for audience, owner in _SERVICES.items() if owner in services)
