"""Serves the managed identity endpoint, and finds the identity or app that ``mhsm run`` names.

Source: App Service's managed identity endpoint.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from dataclasses import asdict
from typing import Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import Request, Response
from hsm_pool.cloud.programs.app_settings import AppSettings
from hsm_pool.cloud.resource_manager import apps
from hsm_pool.cloud.resource_manager.apps import App, key_of
from hsm_pool.cloud.resource_manager.providers import identities
from hsm_pool.cloud.resource_manager.providers.identity_blocks import ATTACHED, system_identity_id
from hsm_pool.cloud.routing.routes import MANAGED_IDENTITY_PATH
from hsm_pool.cloud.sign_in import entra
from hsm_pool.cloud.tenant.directory import Principal
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure.directory_ids import is_generated
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.guids import GUID
from hsm_pool.data_directory import development_client

_CLIENT_ID: Final = ("client_id", "clientid")
_OBJECT_ID: Final = ("object_id", "principal_id")
_SELECTORS: Final = (*_CLIENT_ID, *_OBJECT_ID, "mi_res_id", "msi_res_id")
"""The query parameters that select an identity. Their names depend on the client and the api-version."""
_LISTED_IDS_MAX: Final = 20
_NAME_BASED_UUID: Final = 5
_NO_DEFAULT_IDENTITY: Final = (
    "Unable to load the proper Managed Identity. The app has no system-assigned identity, so the request "
    "must have the client ID of a user-assigned one, for example from the setting AZURE_CLIENT_ID."
)


class ManagedIdentities:
    """Issues tokens and credentials for managed identities. Thread-safe."""

    def __init__(self, principals: Principals, documents: DocumentStore) -> None:
        self._principals = principals
        self._directory = principals.directory
        self._documents = documents

    def token(self, request: Request) -> Response:
        """Handle a request to the managed identity endpoint.

        Each request carries a secret, which identifies the run's principal. Clients send the secret in the
        ``X-IDENTITY-HEADER`` header or, if they cannot set that header, as the last path segment.
        """
        if "/" + "/".join(request.parts[:2]) != MANAGED_IDENTITY_PATH:
            return _error(404, "This port serves other paths over TLS only.")
        secret = request.headers.get("x-identity-header") or "/".join(request.parts[2:])
        own = self._principals.by_secret(secret) or App.load(
            self._documents, self._principals.app_by_secret(secret)
        )
        if own is None:
            rule = "must be the value of the variable IDENTITY_HEADER, and its identity must still exist"
            return _error(401, f"X-IDENTITY-HEADER {rule}.")
        audience = request.query.get("resource", "")
        if not entra.AUDIENCE.fullmatch(audience):
            return _error(400, "The parameter resource is required.")
        if not isinstance(own, App):
            principal = self._select(own, request.query)
        elif selectors := [name for name in _SELECTORS if request.query.get(name)]:
            named = {self._find(name, request.query[name]) for name in selectors}
            is_assigned = len(named) == 1 and named <= {own.system_identity(), *own.user_identities()}
            principal = named.pop() if is_assigned else None
        elif not (principal := own.system_identity()):
            return _error(400, _NO_DEFAULT_IDENTITY)
        if principal is None:
            return _error(400, "The requested identity was deleted, or is not assigned to this resource.")
        token = entra.version_1_token(self._principals, principal, audience)
        return Response(200, {**token, "client_id": principal.client_id}, entra.NO_STORE)

    def credentials(self, name: str) -> Document:
        """Return the credentials of the one identity that a name or resource id selects, or a ``problem``."""
        key = key_of(name)
        identities = [
            identity
            for identity in self._directory.managed_identities()
            if identity.display_name.lower() == name.lower() or (key and key_of(identity.resource_id) == key)
        ]
        if len(identities) == 1:
            app = App.load(self._documents, key_of(identities[0].resource_id))
            return self._principals.credentials(identities[0]) | (_reference_identity(app) if app else {})
        if identities:
            return _ambiguous("identities", name, [identity.resource_id for identity in identities])
        if apps.find(self._documents, name):
            return self.app_credentials(name, with_settings=False)
        kinds = "a user-assigned identity nor a resource with a system-assigned identity, nor an app"
        return {"problem": f"{name} is neither {kinds}"}

    def app_credentials(self, name: str, *, with_settings: bool = True) -> Document:
        """Return the secret and settings of the one app that a name or id selects, or a ``problem``."""
        with self._documents.transaction():
            found = apps.find(self._documents, name)
            if not found:
                return {"problem": f"{name} is not a web, function or container app"}
            if len(found) > 1:
                return _ambiguous("apps", name, [str(app.id) for app, _ in found])
            [(app, container)] = found
            settings = app.settings(container)
        client_id = settings.values.get("AZURE_CLIENT_ID", "")
        return {
            "client_id": client_id if GUID.fullmatch(client_id) else "",
            "client_secret": self._principals.app_secret(app.id.key),
            "app": asdict(settings if with_settings else AppSettings(settings.app_id)),
            **_reference_identity(app),
        }

    def select_by_any_id(self, own: Principal, identifier: str) -> Principal | None:
        """Return the principal that ``own`` gets at the endpoint for a client, object or resource id."""
        if not GUID.fullmatch(identifier):
            return self._select(own, {"mi_res_id": identifier}) if key_of(identifier) else None
        selector = "object_id" if self._directory.by_object_id(identifier) else "client_id"
        return self._select(own, {selector: identifier})

    def _select(self, own: Principal, query: Mapping[str, str]) -> Principal | None:
        """Return the principal that a request gets, or None if the identity that it names is not available.

        An id that the pool did not issue selects the run's own principal, so that a program still gets a
        token if it is configured with the client id of its production identity.
        """
        is_development = own == self._principals.named(development_client.NAME)
        if not (is_development or own.resource_id):
            return own
        selectors = [name for name in _SELECTORS if query.get(name)]
        if not selectors:
            return own
        with self._documents.transaction():
            selected = {name: self._find(name, query[name]) for name in selectors}
            if any(not selected[name] and self._existed(query[name]) for name in selectors):
                return None
        named = next((found for found in selected.values() if found and found != own), None)
        if named is None or not named.resource_id:
            # Another kind of principal must not get the development client's access.
            is_other = named or any(self._is_other_name(own, query[name]) for name in selectors)
            return None if is_development and is_other else own
        return named if is_development or named.client_id in self._attached_client_ids(own) else None

    def _is_other_name(self, own: Principal, identifier: str) -> bool:
        """Return whether an id is that of another ``--as`` name. Entra ID's own ids are random instead."""
        is_derived = GUID.fullmatch(identifier) and uuid.UUID(identifier).version == _NAME_BASED_UUID
        return bool(is_derived) and not self._principals.has_client_id(own, identifier)

    def _find(self, selector: str, value: str) -> Principal | None:
        if selector in _CLIENT_ID:
            return self._directory.by_client_id(value)
        return self._directory.by_object_id(value) if selector in _OBJECT_ID else self._user_assigned(value)

    def _existed(self, identifier: str) -> bool:
        """Return whether a client, object or resource id that selects nothing once belonged to this pool."""
        return is_generated(identifier) or self._documents.was_deleted(key_of(identifier))

    def _user_assigned(self, resource_id: str) -> Principal | None:
        key = key_of(resource_id)
        identity = self._documents.get(key) if key else None
        if identity is None or identity["type"].lower() != identities.TYPE.lower():
            return None
        return self._directory.by_object_id(identity["properties"]["principalId"])

    def _attached_client_ids(self, own: Principal) -> list[str]:
        """Return the client ids of the user-assigned identities on the same resource as ``own``."""
        system = self._documents.get(system_identity_id(ResourceId.parse(own.resource_id)).key)
        return system[ATTACHED] if system else []


def _reference_identity(app: App) -> dict[str, str]:
    """Return the ``reference_identity`` of an app whose system-assigned identity does not read references.

    It is a resource id, or "" together with a ``reference_problem``.
    """
    try:
        reader = app.reader(app.reference_identity)
    except ValueError as error:
        return {"reference_identity": "", "reference_problem": str(error)}
    return {} if reader == app.system_identity() else {"reference_identity": reader.resource_id}


def _ambiguous(kind: str, name: str, ids: list[str]) -> Document:
    listed = ", ".join(ids[:_LISTED_IDS_MAX])
    return {"problem": f"{len(ids)} {kind} are named {name}; use a resource id instead: {listed}"}


def _error(status: int, message: str) -> Response:
    return Response(status, {"statusCode": status, "message": message})
