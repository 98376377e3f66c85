"""Discovery endpoints for Azure clients: token endpoint, cloud metadata, tenant and subscription.

Sources: OpenID Connect Discovery, section 4, and the fields that az and the identity libraries read from
responses of Entra ID, Azure Resource Manager and Microsoft Graph.
"""

from __future__ import annotations

import re
import uuid
from typing import Any, Final

from hsm_pool.cloud.sign_in.entra import REQUIRED_METADATA
from hsm_pool.common.azure import azure_subscription
from hsm_pool.data_directory.development_client import NAME, object_id

_CONFIGURATION: Final = re.compile(
    r"/([A-Za-z0-9.-]{1,64}(?:/[A-Za-z0-9.-]{1,64})?)/(v2\.0/)?\.well-known/openid-configuration"
)
CLOUD: Final = "MHSM"
VAULT_DOMAIN: Final = "vault.localhost"


def build_document(path: str, url: str, pool_id: str, keys_path: str, pool_url: str) -> dict[str, Any] | None:
    """Return the JSON response of the discovery endpoint at ``path``, or None if there is no such endpoint.

    ``path`` has no query string. The issuer's ``url`` is advertised for every Azure service except Resource
    Manager, which is at ``pool_url`` unless that is "" because the pool does not serve REST. ``pool_id`` is
    used as both the tenant id and the subscription id.
    """
    tenant = str(uuid.UUID(pool_id))
    found = _CONFIGURATION.fullmatch(path)
    if found:
        base = f"{url}/{found[1]}"
        return {
            "issuer": f"{base}/v2.0",
            "authorization_endpoint": f"{base}/oauth2/v2.0/authorize",
            "token_endpoint": f"{base}/oauth2/v2.0/token",
            "jwks_uri": url + keys_path,
            **REQUIRED_METADATA,
        }
    match path:
        case "/metadata/endpoints":
            return _cloud(url, pool_url or url)
        case "/subscriptions":
            return {"value": [azure_subscription.subscription(tenant)]}
        case "/tenants":
            return {"value": [azure_subscription.tenant(tenant)]}
        case "/v1.0/directoryObjects/getByIds":
            return {"value": []}
        case "/v1.0/me":
            return {"id": object_id(pool_id, NAME), "displayName": NAME}
        case "/v1.0/servicePrincipals":
            return {"value": [{"id": object_id(pool_id, NAME), "displayName": NAME}]}
    return None


def _cloud(url: str, pool_url: str) -> dict[str, Any]:
    slash = url + "/"
    return {
        "name": CLOUD,
        "portal": url,
        "authentication": {
            "loginEndpoint": slash,
            "audiences": [slash],
            "tenant": "common",
            "identityProvider": "AAD",
        },
        "graphAudience": slash,
        "graph": slash,
        "microsoftGraphResourceId": slash,
        "resourceManager": pool_url,
        "suffixes": {"keyVaultDns": f"{VAULT_DOMAIN}:{pool_url.rpartition(':')[2]}"},
    }
