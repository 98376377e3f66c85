"""Routes and authorizes Microsoft Graph requests.

Source: the requests that the Azure CLI's ``az ad`` commands and Terraform's azuread provider send.
"""

from __future__ import annotations

from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.graph import federation, lists
from hsm_pool.cloud.graph.lookups import USER, Lookups, not_found
from hsm_pool.cloud.graph.objects import Objects
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.tenant.directory import APPLICATION, GROUP, SERVICE_PRINCIPAL
from hsm_pool.cloud.tenant.principals import Caller, Principals
from hsm_pool.common.json_fields import JsonFields

_STORED: Final = {"applications": APPLICATION, "serviceprincipals": SERVICE_PRINCIPAL, "groups": GROUP}
_KINDS: Final = {**_STORED, "users": USER}
_NO_STORE: Final = {"Cache-Control": "no-store"}


class Graph:
    """Serves ``graph.microsoft.com``. All principals may read; the tenant's owners may write. Thread-safe."""

    def __init__(self, principals: Principals) -> None:
        self._directory = principals.directory
        self._lookups = Lookups(principals)
        self._objects = Objects(principals, self._lookups)

    def handle(self, request: Request, caller: Caller) -> Response:
        """Handle a request from an authenticated caller.

        Raises:
            ApiError: The request is denied or not supported, or names an object that does not exist.
            InvalidField: A field or parameter is invalid.
        """
        method = "GET" if request.method == "HEAD" else request.method
        version, *path = [part.lower() for part in request.parts] or [""]
        if method == "POST" and path[1:]:  # OData allows a namespace before an action's name
            path[-1] = path[-1].removeprefix("microsoft.graph.")
        response = None
        with self._directory.transaction():
            if version in {"v1.0", "beta"}:
                response = self._read(request, method, path, caller)
            if response is None and method != "GET" and not caller.is_owner:
                message = (
                    "Insufficient privileges to complete the operation. "
                    "Only the development client and mhsm run --as administrator may change the directory."
                )
                raise ApiError(403, "Authorization_RequestDenied", message)
            if response is None and version in {"v1.0", "beta"}:
                response = self._write(request, method, path)
            elif [version, *path] == ["_mhsm", "issuers"]:
                response = federation.issuers(self._directory, request, method)
        if response is None:
            message = (
                f"{method} /{'/'.join(request.parts)} is not supported. "
                "Only applications, service principals, groups and lookups of users are simulated."
            )
            raise ApiError(404, "Request_ResourceNotFound", message)
        return response

    def _read(self, request: Request, method: str, path: list[str], caller: Caller) -> Response | None:
        lookups = self._lookups
        match method, path:
            case "GET", ["me"]:
                principal = lookups.get(SERVICE_PRINCIPAL, caller.object_id)
                return Response(200, principal | {"displayName": caller.name or principal["displayName"]})
            case "GET", [collection] if collection in _KINDS:
                return lists.page(request, lookups.search(_KINDS[collection], request))
            case "GET", [collection, _] if collection in _KINDS:
                return Response(200, lookups.get(_KINDS[collection], request.parts[2]))
            case "GET", ["directoryobjects", object_id]:
                if not (any_kind := lookups.find(object_id)):
                    raise not_found(object_id)
                return Response(200, any_kind)
            case "POST", ["directoryobjects", "getbyids"]:
                ids = (JsonFields(request.json()).strings("ids") or [])[: limits.GRAPH_IDS_MAX]
                return Response(200, {"value": list(filter(None, map(lookups.find, ids)))})
            case _, [collection, _, *relation] if collection in {*_KINDS, "directoryobjects"}:
                return self._read_relation(request, method, collection, relation)
        return None

    def _read_relation(
        self, request: Request, method: str, collection: str, relation: list[str]
    ) -> Response | None:
        def object_id() -> str:
            name = request.parts[2]
            found = self._lookups.get(_KINDS[collection], name) if collection in _KINDS else None
            if not (found := found or self._lookups.find(name)):
                raise not_found(name)
            return str(found["id"])

        match method, relation:
            case "GET", ["owners"]:
                owners = self._lookups.owners(_KINDS.get(collection, ""), object_id())
                return lists.filtered_page(request, owners)
            case "GET", ["members"] if collection == "groups":
                members = map(self._lookups.find, self._directory.members(object_id()))
                return lists.filtered_page(request, filter(None, members))
            case "GET", ["memberof"]:
                groups = self._directory.direct_groups(object_id())
                return lists.filtered_page(
                    request, (self._lookups.get(GROUP, group_id) for group_id in groups)
                )
            case "GET", ["federatedidentitycredentials", *names] if collection == "applications":
                return federation.application_credentials(
                    self._directory, object_id(), request, method, names
                )
            case "POST", ["getmembergroups"]:
                return Response(200, {"value": self._directory.groups(object_id())})
            case "POST", ["checkmembergroups"]:
                groups = self._directory.groups(object_id())
                wanted = JsonFields(request.json()).strings("groupIds") or []
                return Response(
                    200, {"value": [group_id for group_id in wanted if group_id.lower() in groups]}
                )
        return None

    def _write(self, request: Request, method: str, path: list[str]) -> Response | None:
        if not path or path[0] not in _STORED:
            return None
        objects, kind = self._objects, _STORED[path[0]]
        name = request.parts[2] if path[1:] else ""
        match method, path[1:]:
            case "POST", []:
                return Response(201, objects.create(kind, JsonFields(request.json())), _NO_STORE)
            case "PATCH", [_]:  # az sends no body if nothing changes
                objects.update(kind, name, JsonFields(request.json() if request.body else {}))
            case "DELETE", [_]:
                objects.delete(kind, name)
            case "POST", [_, "addpassword"] if kind != GROUP:
                fields = JsonFields(request.json() if request.body else {}).nested("passwordCredential")
                return Response(200, objects.add_password(kind, name, fields), _NO_STORE)
            case "POST", [_, "removepassword"] if kind != GROUP:
                objects.remove_password(kind, name, JsonFields(request.json()))
            case "POST", [_, "members", "$ref"] if kind == GROUP:
                objects.add_member(name, JsonFields(request.json()).string("@odata.id"))
            case "DELETE", [_, "members", member_id, "$ref"] if kind == GROUP:
                objects.remove_member(name, member_id)
            case "POST", [_, "owners", "$ref"]:
                objects.add_owner(kind, name, JsonFields(request.json()).string("@odata.id"))
            case "DELETE", [_, "owners", owner_id, "$ref"]:
                objects.remove_owner(kind, name, owner_id)
            case _, [_, "federatedidentitycredentials", *names] if kind == APPLICATION:
                application_id = objects.require(kind, name)["id"]
                return federation.application_credentials(
                    self._directory, application_id, request, method, names
                )
            case _:
                return None
        return Response(204)
