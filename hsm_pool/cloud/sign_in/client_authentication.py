"""Authenticates the client of a token request, by a secret or an assertion."""

from __future__ import annotations

from dataclasses import replace

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.sign_in.assertions import Assertion
from hsm_pool.cloud.sign_in.oauth_errors import InvalidClient, OAuthError
from hsm_pool.cloud.tenant import credentials
from hsm_pool.cloud.tenant.directory import SERVICE_PRINCIPAL, Principal
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure import microsoft_applications
from hsm_pool.common.azure.directory_ids import is_generated


def by_secret(principals: Principals, client_id: str, secret: str) -> Principal:
    """Return the principal that signs in with a client id and secret, or raise OAuthError."""
    if signed_in := _signed_in(principals, principals.by_secret(secret), client_id):
        return signed_in
    principal, passwords = _find_credentials(principals, client_id, credentials.PASSWORDS)
    if principal is None:
        raise InvalidClient(7000215, _advice("AZURE_CLIENT_SECRET"))
    password = next((entry for entry in passwords if credentials.has_password(entry, secret)), None)
    if password is None:
        raise InvalidClient(7000215, f"Invalid client secret for application '{principal.client_id}'.")
    if not credentials.is_current(password, principals.now()):
        raise InvalidClient(7000222, "The client secret has expired or is not valid yet.")
    return principal


def by_assertion(principals: Principals, client_id: str, text: str) -> Principal:
    """Return the principal that signs in with a client id and assertion, or raise OAuthError."""
    if signed_in := _signed_in(principals, principals.by_federated_token(text), client_id):
        return signed_in
    principal, certificates = _find_credentials(principals, client_id, credentials.CERTIFICATES)
    assertion = Assertion(text, principals.now())
    if principal is None:
        if assertion.names_certificate:
            raise InvalidClient(
                700027,
                "The certificate is not registered: client_id must be that of a service principal. "
                "Create one with: az ad sp create-for-rbac --cert",
            )
        raise InvalidClient(700213, _advice("the content of AZURE_FEDERATED_TOKEN_FILE"))
    if not assertion.names_certificate:
        assertion.verify_federated(principal, principals.directory)
    elif not credentials.is_current(assertion.verify_certificate(client_id, certificates), principals.now()):
        raise InvalidClient(700027, "The certificate has expired or is not valid yet.")
    return principal


def _signed_in(principals: Principals, holder: Principal | None, client_id: str) -> Principal | None:
    """Return the holder of a credential from ``mhsm run``, if it can sign in with this client id."""
    if holder and principals.has_client_id(holder, client_id):
        return replace(holder, client_id=client_id.lower())
    return None


def _find_credentials(
    principals: Principals, client_id: str, field: str
) -> tuple[Principal | None, list[Document]]:
    """Return the stored principal of a client id, if any, and its passwords or certificates.

    Raises:
        OAuthError: The client has been deleted or disabled, or has no service principal.
    """
    directory = principals.directory
    with directory.transaction():
        principal, application = directory.by_client_id(client_id), directory.application(client_id)
        service_principal = principal and directory.get(SERVICE_PRINCIPAL, principal.object_id)
    if principal is None and application:
        message = f"The application has no service principal. Run: az ad sp create --id {client_id}"
        raise InvalidClient(7000229, message)
    if principal is None and is_generated(client_id):
        message = (
            f"Application with identifier '{client_id}' was not found in the directory. "
            "It has been deleted, or this is an object id rather than a client id."
        )
        raise OAuthError(400, "unauthorized_client", 700016, message)
    if client_id.lower() in microsoft_applications.BY_ID and not principals.microsoft.may_sign_in(client_id):
        message = f"The service principal of application '{client_id}' is deleted or disabled."
        raise OAuthError(400, "unauthorized_client", 7000112, message)
    if not (application and service_principal):
        return principal, []
    if application["isDisabled"] or not service_principal["accountEnabled"]:
        raise OAuthError(400, "unauthorized_client", 7000112, f"Application '{client_id}' is disabled.")
    return principal, [*application[field], *service_principal[field]]


def _advice(variable: str) -> str:
    return f"Invalid client. Use AZURE_CLIENT_ID and {variable}, as mhsm run sets them."
