"""Changes applications, service principals and groups. The caller holds a transaction and is authorized.

Fields that have no effect here, such as redirect URIs, are stored and returned as they were sent.
"""

from __future__ import annotations

import json
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.graph.lookups import OWNERS, Lookups, not_found
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.tenant import credentials
from hsm_pool.cloud.tenant.credentials import CERTIFICATES, PASSWORDS
from hsm_pool.cloud.tenant.directory import APPLICATION, GROUP, SERVICE_PRINCIPAL
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common import timestamps
from hsm_pool.common.azure import microsoft_applications
from hsm_pool.common.azure.directory_ids import new_application_id, new_id
from hsm_pool.common.json_fields import JsonFields

_NAME_LENGTH_MAX: Final = 256
_READ_ONLY: Final = frozenset({"id", "appId", "createdDateTime", "servicePrincipalType", PASSWORDS})
_UNSUPPORTED: Final = ("appRoleAssignmentRequired", "membershipRule", "authenticationBehaviors")
"""Fields that restrict access and are not enforced."""
_SWITCHES: Final = {APPLICATION: "isDisabled", SERVICE_PRINCIPAL: "accountEnabled", GROUP: "securityEnabled"}


class Objects:
    """Each method raises InvalidField for an invalid body, and ApiError for other errors."""

    def __init__(self, principals: Principals, lookups: Lookups) -> None:
        self._principals = principals
        self._directory = principals.directory
        self._lookups = lookups

    def require(self, kind: str, object_id: str) -> Document:
        """Return an object that is to be changed."""
        if found := self._directory.get(kind, object_id):
            return found
        application = self._principals.microsoft.application(object_id)
        if kind == SERVICE_PRINCIPAL and application:
            principal = self._principals.microsoft.get(application)
            if principal and principal["id"] == object_id.lower():
                return principal
        self._lookups.get(kind, object_id)
        raise bad_request(
            f"'{object_id}' cannot be changed here: it is a managed identity, or exists only by name. "
            "Use az ad sp create-for-rbac or az ad group create for an object that can be changed."
        )

    def create(self, kind: str, body: JsonFields) -> Document:
        created = timestamps.from_unix(self._principals.now())
        document: Document = {
            "id": new_id(),
            "createdDateTime": created,
            _SWITCHES[kind]: kind != APPLICATION,
        }
        if kind == GROUP:
            if not body.string("mailNickname"):
                raise body.field_error("is required", "mailNickname")
            document |= {"description": None, "mailEnabled": False, "groupTypes": []}
        else:
            document |= {PASSWORDS: [], CERTIFICATES: [], "appRoles": [], "tags": []}
        if kind == APPLICATION:
            document |= {"id": new_application_id(), "appId": new_application_id()}
            document |= {"identifierUris": [], "requiredResourceAccess": []}
        elif kind == SERVICE_PRINCIPAL:
            document |= self._service_principal_for(body.string("appId"))
        if kind != APPLICATION:
            return self._lookups.render(kind, self._save(kind, document, body))
        if any(fields.string("secretText") for fields in body.objects(PASSWORDS)):
            raise body.field_error("must not contain secretText: passwords are generated", PASSWORDS)
        document = self._save(kind, document, JsonFields({**body.value, PASSWORDS: []}))
        passwords = [self.add_password(kind, document["id"], fields) for fields in body.objects(PASSWORDS)]
        return self._lookups.render(kind, document) | {PASSWORDS: passwords}

    def update(self, kind: str, object_id: str, body: JsonFields) -> None:
        document = self._save(kind, self.require(kind, object_id), body)
        if kind == APPLICATION and (principal := self._directory.by_client_id(document["appId"])):
            names = dict.fromkeys(("displayName", "appDisplayName"), document["displayName"])
            self._put(SERVICE_PRINCIPAL, self.require(SERVICE_PRINCIPAL, principal.object_id) | names)

    def delete(self, kind: str, object_id: str) -> None:
        """Delete an object. An application's service principal is deleted with it."""
        document = self.require(kind, object_id)
        if kind == APPLICATION and (principal := self._directory.by_client_id(document["appId"])):
            self._directory.delete(SERVICE_PRINCIPAL, principal.object_id)
        self._directory.delete(kind, object_id)
        self._principals.microsoft.record_deletion(document["id"])

    def add_password(self, kind: str, object_id: str, fields: JsonFields) -> Document:
        """Generate a password, and return its credential with the password."""
        document = self.require(kind, object_id)
        credential, password = credentials.new_password(fields, self._principals.now())
        self._put(kind, document | {PASSWORDS: [*document[PASSWORDS], credential]})
        return credentials.public_fields(credential) | {"secretText": password}

    def remove_password(self, kind: str, object_id: str, body: JsonFields) -> None:
        document = self.require(kind, object_id)
        remaining = [entry for entry in document[PASSWORDS] if entry["keyId"] != body.string("keyId").lower()]
        if remaining == document[PASSWORDS]:
            raise body.field_error("must be the id of one of the object's passwords", "keyId")
        self._put(kind, document | {PASSWORDS: remaining})

    def add_member(self, group: str, reference: str) -> None:
        """Add the object whose URL is ``reference`` to a stored or derived group."""
        group_id, member_id = self._lookups.get(GROUP, group)["id"], reference.rpartition("/")[2]
        member = self._lookups.find(member_id)
        if member is None:
            raise not_found(member_id)
        if member["id"] == group_id or self._directory.get(APPLICATION, member_id):
            raise bad_request("A member must be another group or a principal, not an application object.")
        if group_id in self._directory.direct_groups(member["id"]):
            raise _duplicate_reference("members")
        self._directory.add_member(group_id, member["id"])

    def remove_member(self, group: str, member_id: str) -> None:
        group_id = self._lookups.get(GROUP, group)["id"]
        member_id = (self._lookups.find(member_id) or {}).get("id", member_id)
        if group_id not in self._directory.direct_groups(member_id):
            raise not_found(member_id)
        self._directory.remove_member(group_id, member_id)

    def add_owner(self, kind: str, object_id: str, reference: str) -> None:
        """Record the principal whose URL is ``reference`` as an owner. Ownership grants nothing."""
        document, name = self.require(kind, object_id), reference.rpartition("/")[2]
        if not self._lookups.find(name):
            raise not_found(name)
        owner_id = self._lookups.get(SERVICE_PRINCIPAL, name)["id"]
        if owner_id in document.get(OWNERS, []):
            raise _duplicate_reference("owners")
        self._put(kind, document | {OWNERS: [*document.get(OWNERS, []), owner_id]})

    def remove_owner(self, kind: str, object_id: str, owner_id: str) -> None:
        document = self.require(kind, object_id)
        if owner_id not in document.get(OWNERS, []):
            raise not_found(owner_id)
        self._put(kind, document | {OWNERS: [owner for owner in document[OWNERS] if owner != owner_id]})

    def _service_principal_for(self, client_id: str) -> Document:
        application = self._directory.application(client_id)
        microsoft = microsoft_applications.BY_ID.get(client_id.lower())
        if (application or microsoft) and self._directory.by_client_id(client_id):
            message = f"The application '{client_id}' already has a service principal."
            raise ApiError(409, "Request_MultipleObjectsWithSameKeyValue", message)
        if microsoft:
            return self._principals.microsoft.initial(microsoft)
        if application is None:
            raise bad_request(f"appId must be the client id of an application, got '{client_id}'.")
        return {
            "appId": application["appId"],
            **dict.fromkeys(("displayName", "appDisplayName"), application["displayName"]),
            "appOwnerOrganizationId": self._principals.tenant_id,
            "servicePrincipalType": "Application",
        }

    def _save(self, kind: str, stored: Document, body: JsonFields) -> Document:
        _check(kind, body)
        sent = {password.string("keyId") for password in body.objects(PASSWORDS)}
        if PASSWORDS in body and sent != {password["keyId"] for password in stored.get(PASSWORDS, [])}:
            raise body.field_error("must be changed with addPassword and removePassword", PASSWORDS)
        changed = {
            name: value
            for name, value in body.value.items()
            if name not in _READ_ONLY
            and "@" not in name
            and (value is not None or _is_nullable(stored, name))
        }
        document = stored | changed
        if not JsonFields(document).string("displayName"):
            raise body.field_error("is required", "displayName")
        if kind != GROUP and CERTIFICATES in body:
            known = stored[CERTIFICATES]
            document[CERTIFICATES] = [
                credentials.certificate(entry, known) for entry in body.objects(CERTIFICATES)
            ]
        if kind == APPLICATION and "identifierUris" in body:
            self._check_uris(document, body)
        if kind == GROUP and not document["securityEnabled"]:
            raise body.field_error("must be true: only security groups are simulated", "securityEnabled")
        self._put(kind, document)
        for reference in body.bounded_strings("owners@odata.bind", _NAME_LENGTH_MAX) or ():
            self.add_owner(kind, document["id"], reference)
        if kind == GROUP:
            for reference in body.bounded_strings("members@odata.bind", _NAME_LENGTH_MAX) or ():
                self.add_member(document["id"], reference)
        return document

    def _check_uris(self, application: Document, body: JsonFields) -> None:
        """An identifier URI names a service principal in lookups, so it must not name anything else."""
        uris = {uri.casefold() for uri in application["identifierUris"]}
        others = (other for other in self._directory.objects(APPLICATION) if other["id"] != application["id"])
        taken = {uri.casefold() for other in others for uri in other["identifierUris"]}
        if uris & taken or not all(":" in uri and uri.isprintable() for uri in uris):
            raise body.field_error("must be URIs that no other application has", "identifierUris")

    def _put(self, kind: str, document: Document) -> None:
        is_microsoft = document.get("appId") in microsoft_applications.BY_ID
        if is_microsoft and (document[PASSWORDS] or document[CERTIFICATES]):
            raise bad_request("Microsoft's service principals cannot have credentials. Use mhsm run --as.")
        if len(json.dumps(document)) > limits.DIRECTORY_OBJECT_BYTES_MAX:
            maximum = limits.DIRECTORY_OBJECT_BYTES_MAX
            raise bad_request(f"An object, with its credentials, must have at most {maximum} bytes.")
        self._directory.put(kind, document)


def bad_request(message: str) -> ApiError:
    return ApiError(400, "Request_BadRequest", message)


def _is_nullable(stored: Document, name: str) -> bool:
    """Return whether null is stored for a field. Terraform distinguishes null from a missing field."""
    return name != "displayName" and not isinstance(stored.get(name), list | bool)


def _duplicate_reference(relation: str) -> ApiError:
    """Terraform recognizes this error by its text."""
    return bad_request(f"One or more added object references already exist for the property '{relation}'.")


def _check(kind: str, body: JsonFields) -> None:
    """Check the types of the fields that sign-in and filters read, and reject what is not enforced."""
    body.bounded_string("displayName", _NAME_LENGTH_MAX)
    for name in ("identifierUris", "servicePrincipalNames", "tags"):
        body.strings(name)
    for other, name in _SWITCHES.items():
        if body.flag(name) is not None and other != kind:
            raise body.field_error(f"is not a field of this {kind}", name)
    known = {name.lower(): name for name in (*_SWITCHES.values(), *_UNSUPPORTED, CERTIFICATES, PASSWORDS)}
    for name, value in body.value.items():
        if known.get(name.lower(), name) != name:
            raise body.field_error(f"must be spelled {known[name.lower()]}", name)
        if name in _UNSUPPORTED and value:
            raise body.field_error("is not supported", name)
    if body.nested("servicePrincipalLockConfiguration").flag("isEnabled"):
        raise body.field_error("is not supported", "servicePrincipalLockConfiguration")
