"""Parses and builds ``properties.regions`` of a Managed HSM, which lists at most one extended region.

Sources: Managed HSM, "Enable multi-region replication"; the recorded tests of azure-cli.
"""

from __future__ import annotations

import uuid
from dataclasses import replace
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION, location_name
from hsm_pool.cloud.resource_manager.provider import ArmCall
from hsm_pool.cloud.resource_manager.providers.subscription import REGIONS
from hsm_pool.cloud.resource_manager.state import Extension, ManagedHsm
from hsm_pool.cloud.routing.routes import HsmRoute, RegionRoute
from hsm_pool.common.azure import compat_rules
from hsm_pool.common.json_fields import JsonFields

_NAMES: Final = tuple(location_name(name) for name in REGIONS if name != DEFAULT_LOCATION)
_EXCLUDED: Final = ("canadaeast", "eastus", "polandcentral", "qatarcentral", "westeurope", "westindia")
"""Azure does not offer these as extended regions (August 2026)."""


def apply_update(call: ArmCall, hsm: ManagedHsm, properties: JsonFields, route: HsmRoute) -> ManagedHsm:
    """Return the resource with the requested extension. Only an explicit list removes one, also in a PUT."""
    if "regions" not in properties:
        return hsm
    name = _requested_name(hsm, properties)
    if not name:
        return replace(hsm, extension=None)
    if hsm.extension and hsm.extension.name == name:
        return hsm
    if current := extension_of(hsm, route):
        message = f"The removal of the region {current.name} must finish before a region is added."
        raise ApiError(409, "Conflict", message)
    if name in _EXCLUDED:
        call.report(compat_rules.EXCLUDED_REGION, f"extended the Managed HSM {hsm.name} to {name}")
    return replace(hsm, extension=Extension(name=name, id=uuid.uuid4().hex))


def _requested_name(hsm: ManagedHsm, properties: JsonFields) -> str:
    names = []
    for region in properties.objects("regions"):
        name = location_name(region.string("name"))
        if bool(region.flag("isPrimary")) != (name == hsm.location):
            raise region.field_error(f"must be true for {hsm.location}, and only for it", "isPrimary")
        # Clients send back the list that they read, which must not undo a removal.
        if name == hsm.location or region.string("provisioningState") == "Deleting":
            continue
        if name not in _NAMES:
            message = f"The region '{name[:64]}' is unknown. The valid regions are {', '.join(_NAMES)}."
            raise ApiError(400, "400", message)
        names.append(name)
    if len(names) > 1:
        raise properties.field_error("must have at most one extended region", "regions")
    return "".join(names)


def extension_of(hsm: ManagedHsm, route: HsmRoute) -> RegionRoute | None:
    """Return the extension's state, also before the supervisor has seen the latest request."""
    observed = next(iter(route.regions[1:]), None)
    if hsm.extension is None:
        if observed and observed.provisioning_state != "Deleting":
            return RegionRoute(observed.name, "Deleting")
        return observed
    if observed and observed.extension_id == hsm.extension.id:
        return observed
    return RegionRoute(hsm.extension.name, "Provisioning")


def documents(hsm: ManagedHsm, route: HsmRoute) -> list[Document]:
    """Return ``properties.regions``, which omits the primary."""
    if region := extension_of(hsm, route):
        return [{"name": region.name, "provisioningState": region.provisioning_state, "isPrimary": False}]
    return []


def provisioning(hsm: ManagedHsm, route: HsmRoute, message: str) -> tuple[str, str]:
    """Return ``provisioningState`` and ``statusMessage`` for an HSM whose primary is provisioned."""
    region = extension_of(hsm, route)
    if region is None and route.lost_changes:
        return "Succeeded", f"{message} Changes lost with the last removed region: {route.lost_changes}."
    if region is None or region.provisioning_state == "Succeeded":
        return "Succeeded", message
    if region.provisioning_state == "Failed":
        return "Failed", f"The region {region.name} could not be added; remove it. {region.reason}".strip()
    if region.provisioning_state == "Provisioning" and route.status != "active":
        return "Succeeded", f"{message} The region {region.name} is added after that."
    return "Updating", f"The region {region.name} is {region.provisioning_state}. {region.reason}".strip()


def check_deletion(hsm: ManagedHsm, route: HsmRoute) -> None:
    if region := extension_of(hsm, route):
        message = f"The Managed HSM '{hsm.name}' cannot be deleted while it is extended to {region.name}."
        raise ApiError(400, "400", f"{message} Remove that region first.")
