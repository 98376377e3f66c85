"""The Azure public cloud host names that the simulator serves through its HTTPS proxy (the gateway)."""

from __future__ import annotations

import ssl
from functools import lru_cache
from typing import Final

LOGIN: Final = "login.microsoftonline.com"
RESOURCE_MANAGER: Final = "management.azure.com"
GRAPH: Final = "graph.microsoft.com"
HSM_DOMAIN: Final = "managedhsm.azure.net"
VAULT_DOMAIN: Final = "vault.azure.net"

API_HOSTS: Final = (LOGIN, RESOURCE_MANAGER, GRAPH)
"""The hosts that the cloud process serves, outside the HSM boundary."""
DATA_PLANE_DOMAINS: Final = (HSM_DOMAIN, VAULT_DOMAIN)
"""The domains whose subdomains the partitions serve."""
DOMAINS: Final = (*API_HOSTS, *DATA_PLANE_DOMAINS)


def normalize(host: str) -> str:
    """Normalize a host name or Host header: convert it to lower case, and strip ":443" and a final dot."""
    return host.lower().removesuffix(":443").rstrip(".")


def is_simulated(host: str) -> bool:
    """Return whether a host is one of the simulated Azure domains (:data:`DOMAINS`) or a subdomain."""
    return any(f".{normalize(host)}".endswith(f".{domain}") for domain in DOMAINS)


@lru_cache(maxsize=1_024)
def data_plane_domain(host: str) -> str:
    """Return the Azure domain of a vault or Managed HSM host name, or "" for any other host.

    For example, the domain of myvault.vault.azure.net is vault.azure.net.
    """
    domain = normalize(host).partition(".")[2]
    return domain if domain in DATA_PLANE_DOMAINS else ""


def vault_url(name: str) -> str:
    """Return the URL that a vault has in Azure, without a final slash."""
    return f"https://{name}.{VAULT_DOMAIN}"


def token_issuer(tenant_id: str) -> str:
    """Return the ``iss`` claim of a tenant's access tokens, as Entra ID writes it."""
    return f"https://sts.windows.net/{tenant_id}/"


def select_by_server_name(default: ssl.SSLContext, cloud: ssl.SSLContext) -> None:
    """Make a TLS server use the ``cloud`` context when a client requests an Azure host name by SNI.

    ``default`` is the server's normal TLS context, which is still used for all other host names.
    """

    def select(connection: ssl.SSLObject | ssl.SSLSocket, server_name: str | None, _: object) -> None:
        if server_name and is_simulated(server_name):
            connection.context = cloud

    default.sni_callback = select
