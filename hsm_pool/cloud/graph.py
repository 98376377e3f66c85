"""Simulates the Microsoft Graph lookups with which the Azure CLI and Terraform resolve names to object ids.

The simulator stores no list of users or applications. Instead, a lookup of any name or GUID succeeds and
returns a principal.
"""

from __future__ import annotations

import re
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.principals import Principals
from hsm_pool.common.guids import GUID
from hsm_pool.common.json_fields import JsonFields

_QUOTED: Final = re.compile(r"'([ -&(-~]{1,256})'")
_TYPES: Final = {"serviceprincipals": "servicePrincipal", "users": "user", "groups": "group"}


class Graph:
    """Serves ``graph.microsoft.com``. Thread-safe."""

    def __init__(self, principals: Principals) -> None:
        self._principals = principals

    def handle(self, request: Request, caller: str) -> Response:
        """Handle a Graph request from ``caller``, a principal that has already been authenticated.

        Raises:
            ApiError: The path is not served.
        """
        method = "GET" if request.method == "HEAD" else request.method
        match method, [part.lower() for part in request.parts]:
            case "GET", ["v1.0" | "beta", "me"]:
                return Response(200, self._principal(caller))
            case "GET", ["v1.0" | "beta", collection] if collection in _TYPES:
                wanted = _QUOTED.search(request.query.get("$filter", ""))
                found = [self._principal(wanted[1], _TYPES[collection])] if wanted else []
                return Response(200, {"value": found})
            case "GET", ["v1.0" | "beta", collection, _] if collection in _TYPES:
                return Response(200, self._principal(request.parts[2], _TYPES[collection]))
            case "POST", ["v1.0" | "beta", "directoryobjects", "getbyids"]:
                ids = (JsonFields(request.json()).strings("ids") or [])[: limits.GRAPH_IDS_MAX]
                return Response(
                    200, {"value": [self._principal(item) for item in ids if GUID.fullmatch(item)]}
                )
        raise ApiError(404, "Request_ResourceNotFound", "Only lookups of principals are simulated.")

    def _principal(self, name: str, kind: str = "servicePrincipal") -> dict[str, Any]:
        derived_from = f"group/{name}" if kind == "group" else name  # as in mhsm token --group
        object_id = name.lower() if GUID.fullmatch(name) else self._principals.object_id(derived_from)
        found: dict[str, Any] = {
            "@odata.type": f"#microsoft.graph.{kind}",
            "id": object_id,
            "displayName": name,
        }
        if kind == "servicePrincipal":
            found |= {"appId": object_id, "servicePrincipalNames": [object_id]}
        elif kind == "user":
            found["userPrincipalName"] = name
        return found
