"""The tenant, the subscription, and its locations and resource providers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager import recorded_types
from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION, location_name
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, ResourceType
from hsm_pool.common.azure import azure_subscription, management_versions
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_TYPE

REGIONS: Final = (
    "Australia Central,Australia East,Australia Southeast,Austria East,Belgium Central,Brazil South,"
    "Brazil Southeast,Canada Central,Canada East,Central India,Central US,Chile Central,East Asia,East US,"
    "East US 2,France Central,France South,Germany North,Germany West Central,Indonesia Central,"
    "Israel Central,Italy North,Japan East,Japan West,Korea Central,Korea South,Malaysia West,Mexico Central,"
    "New Zealand North,North Central US,North Europe,Norway East,Norway West,Poland Central,Qatar Central,"
    "South Africa North,South Africa West,South Central US,South India,Southeast Asia,Spain Central,"
    "Sweden Central,Switzerland North,Switzerland West,UAE Central,UAE North,UK South,UK West,"
    f"West Central US,West Europe,West India,West US,West US 2,West US 3,{DEFAULT_LOCATION}"
).split(",")


class Subscription:
    """Describes the one simulated subscription to every caller."""

    def __init__(self, tenant_id: str, documents: DocumentStore) -> None:
        self._tenant_id = tenant_id
        self._documents = documents

    def types(self) -> Sequence[ResourceType]:
        tenant, everyone = self._tenant_id, Access.EVERYONE
        tenants, subscriptions = (
            [azure_subscription.tenant(tenant)],
            [azure_subscription.subscription(tenant)],
        )
        return [
            ResourceType("Microsoft.Resources/tenants", list=lambda _: tenants, access=everyone),
            ResourceType(SUBSCRIPTION_TYPE, self._find, lambda _: subscriptions, access=everyone),
            ResourceType(f"{SUBSCRIPTION_TYPE}/locations", list=_locations, access=everyone),
            ResourceType(f"{SUBSCRIPTION_TYPE}/providers", self._provider, self._providers, access=everyone),
        ]

    def _find(self, call: ArmCall) -> Document:
        requested = {"id": str(call.id), "subscriptionId": call.id.subscription}
        return azure_subscription.subscription(self._tenant_id) | requested

    def _provider(self, call: ArmCall) -> Document:
        return _provider(call, call.id.name, _type_names(call, self._documents))

    def _providers(self, call: ArmCall) -> list[Document]:
        names = _type_names(call, self._documents)
        namespaces = {name.partition("/")[0].lower(): name.partition("/")[0] for name in reversed(names)}
        namespaces |= _known_namespaces()
        return [_provider(call, namespace, names) for namespace in namespaces.values()]


def register_action(documents: DocumentStore) -> ResourceType:
    """Return the action that registers a provider, in any namespace. All providers are always registered."""

    def register(call: ArmCall) -> Response:
        return Response(200, _provider(call, call.id.pairs[1][1], _type_names(call, documents)))

    return ResourceType("register", post=register, access=Access.EVERYONE)


def _type_names(call: ArmCall, documents: DocumentStore) -> list[str]:
    """Return the simulated types and the types of recorded resources."""
    names = _simulated_types(call)
    known = set(map(str.lower, names))
    return names + [kind for kind in documents.kinds() if "/" in kind and kind not in known]


def _known_namespaces() -> dict[str, str]:
    """Return Azure's spelling of each lowercase namespace, which azurerm compares exactly."""
    return {namespace.lower(): namespace for namespace in recorded_types.table().namespaces}


def _simulated_types(call: ArmCall) -> list[str]:
    return ["Microsoft.Resources/resourceGroups", *call.engine.type_names()]


def _provider(call: ArmCall, namespace: str, type_names: Sequence[str]) -> Document:
    own = [name.partition("/") for name in type_names if name.lower().startswith(f"{namespace.lower()}/")]
    namespace = _known_namespaces().get(namespace.lower(), own[0][0] if own else namespace)
    simulated = set(map(str.lower, _simulated_types(call)))
    return {
        "id": f"{call.subscription}/providers/{namespace}",
        "namespace": namespace,
        "registrationState": "Registered",
        "resourceTypes": [
            {
                "resourceType": name,
                "apiVersions": management_versions.advertised(namespace),
                "locations": REGIONS,
            }
            # Not a field of Azure's: the console marks the types that have no effect.
            | ({} if f"{namespace}/{name}".lower() in simulated else {"recordedOnly": True})
            for _, _, name in own
        ],
    }


def _locations(call: ArmCall) -> list[Document]:
    return [
        {
            "id": str(call.subscription.child("locations", location_name(region))),
            "name": location_name(region),
            "type": "Region",
            "displayName": region,
            "regionalDisplayName": region,
            "metadata": {"regionType": "Physical", "regionCategory": "Recommended"},
        }
        for region in REGIONS
    ]
