"""Builds resource ids, and implements the functions that describe where a template is deployed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.signatures import ArgumentError, Function
from hsm_pool.cloud.templates.values import reveal
from hsm_pool.common import azure_hosts, azure_subscription
from hsm_pool.common.resource_ids import ResourceId
from hsm_pool.errors import InvalidField

DEPLOYMENT_TYPE: Final = "Microsoft.Resources/deployments"
_GROUP_TYPE: Final = "microsoft.resources/resourcegroups"
_ENVIRONMENT: Final = {
    "name": "AzureCloud",
    "portal": "https://portal.azure.com",
    "graph": "https://graph.windows.net/",
    "resourceManager": f"https://{azure_hosts.RESOURCE_MANAGER}/",
    "authentication": {
        "loginEndpoint": f"https://{azure_hosts.LOGIN}/",
        "audiences": ["https://management.core.windows.net/", f"https://{azure_hosts.RESOURCE_MANAGER}/"],
        "tenant": "common",
        "identityProvider": "AAD",
    },
    "suffixes": {
        "keyvaultDns": f".{azure_hosts.VAULT_DOMAIN}",
        "storage": "core.windows.net",
        "sqlServerHostname": ".database.windows.net",
        "acrLoginServer": ".azurecr.io",
        "azureFrontDoorEndpointSuffix": "azurefd.net",
    },
}


@dataclass(frozen=True, slots=True)
class Context:
    """What a template can learn about its deployment."""

    id: ResourceId
    """The deployment. Its parent is the resource group or subscription."""
    location: str
    tenant_id: str
    caller_id: str
    group: Callable[[ResourceId], dict[str, Any]]
    """Returns a resource group."""
    default_functions: dict[str, Function]
    """``utcNow`` and ``newGuid``, which only the default values of parameters may call."""


def parse_id(text: str, place: str = "") -> ResourceId:
    """Parse the id of a resource, a subscription or the tenant. An id is public even if made of secrets."""
    try:
        parsed = ResourceId.from_segments([one for one in reveal(text).split("/") if one], "a resource id")
    except InvalidField as error:
        raise TemplateError(error.message, place) from None
    if parsed.is_collection:
        raise TemplateError("a resource id must end with a name", place)
    return parsed


def resource_path(scope: str, type_name: str, names: list[str]) -> str:
    """Return the id of a resource, given one name for each level of its type."""
    namespace, *levels = type_name.strip("/").split("/")
    if not levels or len(levels) != len(names) or not all(names):
        raise ArgumentError(
            f"the type has {len(levels)} levels below its namespace, so the name must have as many "
            f"segments, got {sum(map(bool, names))}"
        )
    if type_name.lower() == _GROUP_TYPE:
        return "/".join([*scope.split("/")[:3], "resourceGroups", names[0]])
    path = "".join(f"/{level}/{name}" for level, name in zip(levels, names, strict=True))
    return f"{scope.rstrip('/')}/providers/{namespace}{path}"


def scope_path(base: ResourceId, subscription: str = "", group: str = "") -> str:
    """Return ``base``, or the subscription or resource group that replaces it."""
    group = group or ("" if subscription else base.group)
    return f"/subscriptions/{subscription or base.subscription}" + (
        f"/resourceGroups/{group}" if group else ""
    )


def functions(context: Context, content_version: str) -> dict[str, Function]:
    scope, tenant_id = context.id.parent, context.tenant_id
    subscription = azure_subscription.subscription(tenant_id) | {
        "id": f"/subscriptions/{scope.subscription}",
        "subscriptionId": scope.subscription,
    }
    properties = {"mode": "Incremental", "template": {"contentVersion": content_version}}
    constants: dict[str, Any] = {
        "subscription": subscription,
        "tenant": azure_subscription.tenant(tenant_id) | {"displayName": subscription["displayName"]},
        "environment": _ENVIRONMENT,
        "deployer": {"objectId": context.caller_id, "tenantId": tenant_id, "userPrincipalName": ""},
        "deployment": {"name": context.id.name, "properties": properties}
        | ({"location": context.location} if context.location else {}),
    }

    def group() -> dict[str, Any]:
        if not scope.group:
            raise ArgumentError("the deployment must be in a resource group")
        return context.group(scope)

    def in_group(*given: str) -> str:
        # At a subscription, Azure reads a single leading argument as the subscription.
        is_group = len(given) == 1 and scope.group
        return scope_path(scope, "", *given) if is_group else scope_path(scope, *given)

    def in_subscription(given: str = "") -> str:
        return scope_path(scope, given or scope.subscription)

    identifier = partial(Function, parameters="string string string*")
    return {
        **{name: Function(partial(constants.get, name), derives=False) for name in constants},
        "resourcegroup": Function(group, derives=False),
        "resourceid": identifier(partial(_resource_id, in_group, 2)),
        "subscriptionresourceid": identifier(partial(_resource_id, in_subscription, 1)),
        "tenantresourceid": identifier(partial(_resource_id, lambda: "", 0)),
        "extensionresourceid": identifier(
            lambda base, kind, *names: resource_path(base, kind, _split(names))
        ),
        # No simulated region has availability zones.
        "pickzones": Function(lambda *_: [], "string string string int? int?"),
    }


def _resource_id(scope: Callable[..., str], leading_max: int, *arguments: str) -> str:
    index = next((index for index, text in enumerate(arguments) if "/" in text), len(arguments))
    if index > leading_max or index == len(arguments):
        raise ArgumentError("the arguments must include a resource type such as Microsoft.KeyVault/vaults")
    return resource_path(scope(*arguments[:index]), arguments[index], _split(arguments[index + 1 :]))


def _split(names: tuple[str, ...]) -> list[str]:
    return "/".join(names).split("/")
