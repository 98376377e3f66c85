"""The service principals of Microsoft's applications in the simulated tenant.

Each exists without being stored, until it is deleted. Creating or updating one stores it. Its object id is
always the same.
"""

from __future__ import annotations

from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.tenant import credentials
from hsm_pool.cloud.tenant.directory import SERVICE_PRINCIPAL, Directory
from hsm_pool.common.azure import microsoft_applications
from hsm_pool.common.azure.microsoft_applications import Application

_DELETED: Final = "deletedServicePrincipal"


class MicrosoftPrincipals:
    """Thread-safe."""

    def __init__(self, tenant_id: str, directory: Directory) -> None:
        self._tenant_id = tenant_id
        self._directory = directory
        self._by_object_id = {
            application.object_id(tenant_id): application
            for application in microsoft_applications.APPLICATIONS
        }

    def application(self, text: str) -> Application | None:
        """Return the application that an object id, application id, URL or name identifies."""
        return self._by_object_id.get(text.lower()) or microsoft_applications.find(text)

    def initial(self, application: Application) -> Document:
        """Return the document of a service principal that has not been changed."""
        return {
            "id": application.object_id(self._tenant_id),
            "appId": application.application_id,
            "displayName": application.name,
            "appDisplayName": application.name,
            "servicePrincipalType": "Application",
            "accountEnabled": True,
            credentials.PASSWORDS: [],
            credentials.CERTIFICATES: [],
            "appRoles": [],
            "tags": [],
        }

    def get(self, application: Application) -> Document | None:
        """Return an application's service principal, or None if it was deleted and not created again."""
        object_id = application.object_id(self._tenant_id)
        if stored := self._directory.get(SERVICE_PRINCIPAL, object_id):
            return stored
        if self._directory.get(_DELETED, object_id):
            return None
        return self.initial(application)

    def record_deletion(self, object_id: str) -> None:
        """Keep a deleted service principal from reappearing, if it is Microsoft's."""
        if object_id in self._by_object_id:
            self._directory.put(_DELETED, {"id": object_id})

    def may_sign_in(self, name: str) -> bool:
        """Return false if a name is that of an application whose service principal is deleted or disabled."""
        application = self.application(name)
        if application is None:
            return True
        principal = self.get(application)
        return principal is not None and principal["accountEnabled"]

    def groups(self, object_id: str) -> list[str]:
        """Return the ``groups`` claim of any principal.

        For Microsoft's, it continues with the former ids and their groups, so that grants stored under them
        apply. The rule ``former-id`` relies on this order.
        """
        groups = self._directory.groups(object_id)
        if application := self._by_object_id.get(object_id):
            for former_id in application.former_ids(self._tenant_id):
                groups += [former_id, *self._directory.groups(former_id)]
        return list(dict.fromkeys(groups))
