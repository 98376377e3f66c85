"""Builds vault error responses with Azure's exact messages, because clients and tests check the text.

Source: error bodies of the Azure Key Vault REST API. Unlike Managed HSM errors, they have no activity ID, and
    some have an inner error code.
"""

from __future__ import annotations

from typing import Any, Final

from hsm_pool.common.audit.audited_operations import TRAITS
from hsm_pool.common.keys.key_kinds import KeyOperation
from hsm_pool.errors import (
    CertificateInProgress,
    CertificateNotFound,
    DeletedKeyNotFound,
    DisallowedByPolicy,
    InvalidField,
    KeyExists,
    KeyNotFound,
    KeyNotUsable,
    KeySoftDeleted,
    ManagedByCertificate,
    MHSMError,
    OperationNotPermitted,
    PermissionDenied,
    PurgeProtected,
    SecretDisabled,
    Unauthenticated,
)
from hsm_pool.partition.api.http.messages import error_body
from hsm_pool.partition.api.rest import errors
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.access import vault_access
from hsm_pool.partition.core.access.roles import DeniedByAccessPolicy, vault_of_scope
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.tokens import group_overage

_HELP: Final = "For help resolving this issue, please see https://go.microsoft.com/fwlink/?linkid=2125182"
THROTTLED: Final = (
    "Request was not processed because too many requests were received. Reason: VaultRequestTypeLimitReached"
)
"""The message of Azure's 429, which clients match on. Source: vcsjones/AzureSignTool issue 219."""


def error_response(error: MHSMError, record: Operation | None, resource: str) -> tuple[int, dict[str, Any]]:
    """Return the HTTP status and JSON body for an MHSMError in a request to a vault.

    A denial always names ``resource``, the one in the request's URL, whichever check failed, so that it does
    not reveal which objects exist.
    """
    status, inner = errors.status_of(error, in_vault=True), ""
    object_id = record.object_id if record else None
    name, word = (object_id.name, object_id.kind.noun) if object_id else ("", ObjectKind.KEY.noun)
    code, message = errors.code_of_error(error), error.message
    match error:
        case Unauthenticated():
            message = f"AKV10000: {message}"
        case DeletedKeyNotFound():
            code, message = f"{word.title()}NotFound", f"Deleted {word.title()} not found: {name}"
        case CertificateNotFound() if "what" in error.metadata:
            code = f"{error.metadata['what']}NotFound"
        case CertificateInProgress() | ManagedByCertificate():
            code = "Forbidden"
        case KeyNotFound() | KeySoftDeleted():
            version = f"/versions/{record.key_version}" if record and record.key_version else ""
            code = f"{word.title()}NotFound"
            message = (
                f"A {word} with (name/id) {name}{version} was not found in this key vault. If you recently "
                f"deleted this {word} you may be able to recover it using the correct recovery command. "
                f"{_HELP}"
            )
        case KeyExists() if error.metadata.get("state") == "deleted":
            inner = "ObjectIsDeletedButRecoverable"
            message = (
                f"{word.title()} {name} is currently in a deleted but recoverable state, and its name cannot "
                f"be reused; in this state, the {word} can only be recovered or purged."
            )
        case DisallowedByPolicy():
            inner = errors.POLICY_INNER_CODE
        case SecretDisabled():
            code, inner = "Forbidden", "SecretDisabled"
            message = "Operation get is not allowed on a disabled secret."
        case KeyNotUsable() | OperationNotPermitted():
            code = "Forbidden"
            inner, message = _unusable(error)
        case PurgeProtected():
            code = "Forbidden"
            message = (  # clients tell this 403 from a missing permission by its text
                'Operation "purge" is not allowed because purge protection is enabled for this vault. '
                f"The {word} is purged at its scheduled purge date."
            )
        case PermissionDenied():
            code, inner, message = _denied(error, record, resource)
        case InvalidField() if error.metadata.get("field") == "name":
            message = f"The request URI contains an invalid name: {message}"
    return status, error_body(code, message, inner)


def _unusable(error: KeyNotUsable | OperationNotPermitted) -> tuple[str, str]:
    operation = error.metadata.get("operation", "")
    if isinstance(error, OperationNotPermitted):
        name = KeyOperation[operation].azure_name if operation in KeyOperation.__members__ else "this"
        return "KeyOperationForbidden", f"Operation {name} is not permitted on this key: {error.message}"
    if error.metadata.get("cause") == "disabled":
        return "KeyDisabled", f"Operation {operation} is not allowed on a disabled key."
    return "", error.message


def _denied(error: MHSMError, record: Operation | None, resource: str) -> tuple[str, str, str]:
    caller = record.identity if record else ""
    if address := error.metadata.get("address"):
        message = f"Client address ({address}) is not authorized and caller is not a trusted service"
        return "Forbidden", "ForbiddenByFirewall", message
    overage = group_overage.EXPLANATION if error.metadata.get("groups") == "overage" else ""
    if isinstance(error, DeniedByAccessPolicy):
        listing = record is not None and TRAITS[record.name].lists
        permission = vault_access.permission_for(error.metadata["action"], listing=listing).replace("/", " ")
        message = (
            f"The user, group or application '{caller}' does not have {permission} permission on key vault "
            f"'{vault_of_scope(resource)}'. Use mhsm vault set-policy to grant it."
        )
        return "Forbidden", "ForbiddenByPolicy", f"{message} {overage}".rstrip()
    if "fault_id" in error.metadata:
        advice = f"Denied by {error.message}."
    elif error.metadata.get("condition") == "unmet":
        advice = "Denied because the role assignment's condition is not met; see mhsm role assignment list."
    else:
        advice = (
            "The vault must exist (mhsm vault list), and the caller needs a role (mhsm role assignment "
            "create) or, if the vault uses access policies, a policy (mhsm vault set-policy)."
        )
    message = (
        "Caller is not authorized to perform action on resource.\r\n"
        f"Caller: {caller}\r\nAction: '{error.metadata.get('action', '')}'\r\n"
        f"Resource: '{resource}'\r\nAssignment: (not found)\r\n{advice}\r\n"
    )
    return "Forbidden", "ForbiddenByRbac", message + overage
