"""The read-only pages for Resource Manager's resources and for the identities in the directory."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from typing import Final

from starlette.responses import Response

from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.console import directory
from hsm_pool.console.cloud import ITEMS_MAX
from hsm_pool.console.forms import Action
from hsm_pool.console.visit import Page, Visit

_API_VERSION: Final = "2021-04-01"
_ROWS_SHOWN: Final = 200
_GROUPS_SHOWN: Final = 50
"""The members of each group take one request."""


@dataclass(frozen=True, slots=True)
class _Resource:
    id: ResourceId
    type: str
    location: str

    @property
    def page(self) -> str:
        return f"/vaults/{self.id.name}/secrets" if self.type.lower() == "microsoft.keyvault/vaults" else ""


def _resources(visit: Visit) -> Response:
    visit.title, visit.section = "Resources", "resources"
    cloud, search = visit.cloud, visit.parameter("search").strip()
    if not cloud.exists:
        return visit.render("no_cloud.html")
    listed = cloud.resources("resources", _API_VERSION)
    resources = [
        _Resource(ResourceId.parse(item["id"]), item["type"], item.get("location", ""))
        for item in listed
        if search.casefold() in item["id"].casefold()
    ]
    by_group = defaultdict(list)
    for resource in resources[:_ROWS_SHOWN]:
        by_group[resource.id.group.lower()].append(resource)
    groups = [
        (group["name"], by_group[group["name"].lower()])
        for group in cloud.resources("resourceGroups", _API_VERSION)
        if group["name"].lower() in by_group
        or (len(resources) <= _ROWS_SHOWN and search.casefold() in group["name"].casefold())
    ]
    locks = [
        (lock, ResourceId.parse(lock["id"]).parent)
        for lock in cloud.resources("providers/Microsoft.Authorization/locks", "2020-05-01")
        if search.casefold() in lock["id"].casefold()
    ]
    return visit.render(
        "resources.html",
        recorded={
            f"{provider['namespace']}/{kind['resourceType']}".lower()
            for provider in cloud.resources("providers", _API_VERSION)
            for kind in provider["resourceTypes"]
            if kind.get("recordedOnly")
        },
        groups=groups[:_ROWS_SHOWN],
        locks=locks[:_ROWS_SHOWN],
        search=search,
        incomplete=max(len(resources), len(groups), len(locks)) > _ROWS_SHOWN or len(listed) == ITEMS_MAX,
    )


def _identities(visit: Visit) -> Response:
    visit.title, visit.section = "Identities", "identities"
    cloud, search = visit.cloud, visit.parameter("search").strip()
    if not cloud.exists:
        return visit.render("no_cloud.html")
    by_kind = defaultdict(list)
    for entry in visit.read_directory():
        if search.casefold() in f"{entry.name} {entry.object_id} {entry.client_id}".casefold():
            by_kind[entry.kind].append(entry)
    groups = [
        (group, [member["id"] for member in cloud.directory(f"groups/{group.object_id}/members")])
        for group in by_kind[directory.GROUP][:_GROUPS_SHOWN]
    ]
    return visit.render(
        "identities.html",
        identities=by_kind[directory.MANAGED_IDENTITY][:_ROWS_SHOWN],
        service_principals=by_kind[directory.SERVICE_PRINCIPAL][:_ROWS_SHOWN],
        groups=groups,
        search=search,
        incomplete=len(by_kind[directory.GROUP]) > len(groups)
        or max(map(len, by_kind.values())) > _ROWS_SHOWN,
    )


PAGES: Final[dict[str, Page]] = {"/resources": _resources, "/identities": _identities}
ACTIONS: Final[dict[str, Action]] = {}
