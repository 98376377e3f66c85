"""Builds resource ids, and implements the functions that describe where a template is deployed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from hsm_pool.cloud.templates import placeholders
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.signatures import ArgumentError, Function
from hsm_pool.cloud.templates.values import redact, reveal
from hsm_pool.common.azure import azure_hosts, azure_subscription, management_versions
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.errors import InvalidField

DEPLOYMENT_TYPE: Final = "Microsoft.Resources/deployments"
_GROUP_TYPE: Final = "microsoft.resources/resourcegroups"
"""The version that ``providers`` reports for every type."""
_ENVIRONMENT: Final = {
    "name": "AzureCloud",
    "portal": "https://portal.azure.com",
    "graph": "https://graph.windows.net/",
    "graphAudience": "https://graph.windows.net/",
    "gallery": "https://gallery.azure.com/",
    "activeDirectoryDataLake": "https://datalake.azure.net/",
    "batch": "https://batch.core.windows.net/",
    "media": "https://rest.media.azure.net",
    "sqlManagement": "https://management.core.windows.net:8443/",
    "vmImageAliasDoc": "https://raw.githubusercontent.com/Azure/azure-rest-api-specs/master/"
    "arm-compute/quickstart-templates/aliases.json",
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
        "azureDatalakeAnalyticsCatalogAndJob": "azuredatalakeanalytics.net",
        "azureDatalakeStoreFileSystem": "azuredatalakestore.net",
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
    role_id: Callable[[ResourceId, str], str | None]
    """Returns the GUID of the role with a display name at a scope, if the pool defines it."""
    default_functions: dict[str, Function]
    """``utcNow`` and ``newGuid``, which only the default values of parameters may call."""


def parse_id(text: str) -> ResourceId:
    """Parse the id of a resource, a subscription or the tenant. An id is public even if made of secrets."""
    try:
        parsed = ResourceId.from_segments([part for part in reveal(text).split("/") if part], "a resource id")
    except InvalidField as error:
        raise TemplateError(error.message) from None
    if parsed.is_collection:
        raise TemplateError("a resource id must end with a name")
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

    def role(name: str) -> Any:
        if guid := context.role_id(scope, reveal(name)):
            path = resource_path(in_subscription(), "Microsoft.Authorization/roleDefinitions", [guid])
            return {"id": path, "roleDefinitionId": guid}
        if name.lower().startswith("key vault"):  # the pool has these roles, but not those of every service
            raise ArgumentError(f"the role '{redact(name)[:100]}' does not exist")
        return _unknown("roleDefinitions", name)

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
        "managementgroupresourceid": identifier(partial(_resource_id, _in_management_group, 1)),
        "roledefinitions": Function(role, "string"),
        "providers": Function(_provider, "string string?"),
        **{
            name.lower(): Function(partial(_unknown, name), f"string string {zones}")
            for suffix, zones in (("Zone", "string"), ("Zones", "array"))
            for name in (f"toLogical{suffix}", f"toPhysical{suffix}")
        },
        # No simulated region has availability zones.
        "pickzones": Function(lambda *_: [], "string string string int? int?"),
    }


def _unknown(function: str, *arguments: Any) -> Any:
    return placeholders.opaque(f"{function}({str(redact(arguments[-1]))[:100]})")


def _provider(namespace: str, type_name: str = "") -> dict[str, Any]:
    unknown = _unknown("providers", namespace)
    if type_name:
        versions = management_versions.advertised(namespace)
        return {"resourceType": type_name, "apiVersions": versions, "locations": unknown}
    return {"namespace": namespace, "registrationState": "Registered", "resourceTypes": unknown}


def _in_management_group(name: str = "") -> str:
    if not name:
        raise ArgumentError("the first argument must name a management group")
    return f"/providers/Microsoft.Management/managementGroups/{name}"


def _resource_id(scope: Callable[..., str], leading_max: int, *arguments: str) -> str:
    index = next((index for index, text in enumerate(arguments) if "/" in text), len(arguments))
    if index > leading_max or index == len(arguments):
        raise ArgumentError("the arguments must include a resource type such as Microsoft.KeyVault/vaults")
    return resource_path(scope(*arguments[:index]), arguments[index], _split(arguments[index + 1 :]))


def _split(names: tuple[str, ...]) -> list[str]:
    return "/".join(names).split("/")
