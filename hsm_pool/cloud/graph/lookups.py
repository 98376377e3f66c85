"""Finds directory objects, in the form that Graph's responses have.

If no stored object matches, a lookup of any name or GUID returns a *derived* object: the principal of
``mhsm run --as NAME``, or the group of ``mhsm token --group NAME``. Applications are never derived. The ids,
URL and name of one of Microsoft's applications all find its service principal.
"""

from __future__ import annotations

from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.graph.lists import Filter
from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.tenant import credentials
from hsm_pool.cloud.tenant.directory import APPLICATION, GROUP, SERVICE_PRINCIPAL, Principal
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure import microsoft_applications
from hsm_pool.common.azure.directory_ids import is_generated
from hsm_pool.common.guids import GUID
from hsm_pool.data_directory import development_client

USER: Final = "user"
OWNERS: Final = "@owners"
"""The stored field with the ids of an object's owners. A request cannot set a field whose name has "@"."""
_CREATES_PRINCIPAL: Final = "ad sp create-for-rbac"
"""This az command searches by display name and reuses what it finds, so it must not find a derived object.

Its request differs from an ordinary lookup only in the ``CommandName`` header.
"""


def not_found(name: str) -> ApiError:
    return ApiError(404, "Request_ResourceNotFound", f"Resource '{name}' does not exist.")


class Lookups:
    def __init__(self, principals: Principals) -> None:
        self._principals = principals
        self._directory = principals.directory

    def search(self, kind: str, request: Request) -> list[Document]:
        wanted = Filter(request)
        stored = [self.render(kind, document) for document in self._directory.objects(kind)]
        if kind == SERVICE_PRINCIPAL:
            stored += map(_managed_identity, self._directory.managed_identities())
        matches = list(filter(wanted.matches, stored))
        if matches or not wanted.name or request.headers.get("commandname") == _CREATES_PRINCIPAL:
            return matches
        derived = self._find_derived(kind, wanted.name)
        return [derived] if derived and wanted.matches_named(derived) else []

    def get(self, kind: str, name: str) -> Document:
        """Return the object of a kind that has an id or, if it is derived, a name.

        Raises:
            ApiError: There is none.
        """
        if found := self._find_stored(kind, name) or self._find_derived(kind, name):
            return found
        raise not_found(name)

    def find(self, object_id: str) -> Document | None:
        """Return the object of any kind that has an id. An unknown GUID counts as a service principal."""
        if not GUID.fullmatch(object_id):
            return None
        if object_id.lower() in microsoft_applications.BY_ID:
            # A grant or membership that is stored under an application id must be listed with that id.
            return self._derive(SERVICE_PRINCIPAL, object_id)
        stored = (self._find_stored(kind, object_id) for kind in (SERVICE_PRINCIPAL, GROUP, APPLICATION))
        return next(filter(None, stored), None) or self._find_derived(SERVICE_PRINCIPAL, object_id)

    def owners(self, kind: str, object_id: str) -> list[Document]:
        """Return an object's owners, except those that have been deleted."""
        stored = self._directory.get(kind, object_id) or {}
        return list(filter(None, map(self.find, stored.get(OWNERS, []))))

    def render(self, kind: str, stored: Document) -> Document:
        """Return a stored object without its password hashes and owners."""
        shown = {**_type(kind), **stored}
        shown.pop(OWNERS, None)
        if kind != GROUP:
            for field in (credentials.PASSWORDS, credentials.CERTIFICATES):
                shown[field] = [credentials.public_fields(credential) for credential in stored[field]]
        if kind == SERVICE_PRINCIPAL:
            application = self._directory.application(stored["appId"]) or {}
            shown["servicePrincipalNames"] = [stored["appId"], *application.get("identifierUris", [])]
            if microsoft := microsoft_applications.BY_ID.get(stored["appId"]):
                shown["servicePrincipalNames"] += microsoft.urls
        return shown

    def _find_stored(self, kind: str, object_id: str) -> Document | None:
        if found := self._directory.get(kind, object_id):
            return self.render(kind, found)
        identity = self._directory.by_object_id(object_id) if kind == SERVICE_PRINCIPAL else None
        return _managed_identity(identity) if identity else None

    def _find_derived(self, kind: str, name: str) -> Document | None:
        if kind == APPLICATION or is_generated(name):
            return None
        if kind == SERVICE_PRINCIPAL and (application := self._principals.microsoft.application(name)):
            principal = self._principals.microsoft.get(application)
            if principal is None:
                return None
            return self.render(kind, principal)
        return self._derive(kind, name)

    def _derive(self, kind: str, name: str) -> Document:
        derived_from = f"group/{name}" if kind == GROUP else name
        object_id = name.lower() if GUID.fullmatch(name) else self._principals.object_id(derived_from)
        document = {**_type(kind), "id": object_id, "displayName": name}
        if kind == GROUP:
            # It has no mailNickname, so the search of "az ad group create" does not find it.
            return document | {"mailEnabled": False, "securityEnabled": True, "groupTypes": []}
        if kind == USER:
            return document | {"userPrincipalName": name, "accountEnabled": True}
        document |= _service_principal(object_id, "Application")
        if object_id == self._principals.development_client_id:
            development = self._principals.named(development_client.NAME)
            document |= {"id": development.object_id, "displayName": development.display_name}
        return document


def _type(kind: str) -> Document:
    return {"@odata.type": f"#microsoft.graph.{kind}"}


def _service_principal(client_id: str, principal_type: str) -> Document:
    return {
        "appId": client_id,
        "servicePrincipalNames": [client_id],
        "servicePrincipalType": principal_type,
        "accountEnabled": True,
        credentials.PASSWORDS: [],
        credentials.CERTIFICATES: [],
    }


def _managed_identity(identity: Principal) -> Document:
    return {
        **_type(SERVICE_PRINCIPAL),
        "id": identity.object_id,
        "displayName": identity.display_name,
        "alternativeNames": [identity.resource_id],
        **_service_principal(identity.client_id, "ManagedIdentity"),
    }
