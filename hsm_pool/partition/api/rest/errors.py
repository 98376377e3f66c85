"""Converts MHSMError exceptions to Azure-style HTTP error responses.

Source: error bodies of the Azure Key Vault REST API, ``{"error": {"code", "message"}}``. The HTTP
status matches the one in the call's audit record.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from hsm_pool.errors import (
    BackupRefused,
    DisallowedByPolicy,
    ExternalKeyManagerMissing,
    InvalidField,
    KeyExists,
    KeyNotFound,
    KeySoftDeleted,
    MHSMError,
    PermissionDenied,
    RoleAssignmentExists,
    VaultExists,
    VaultNotFound,
)
from hsm_pool.partition.api.http.messages import error_body
from hsm_pool.partition.api.rest.hsm_firewall import DeniedByFirewall
from hsm_pool.partition.audit.record import BAD_REQUESTS, http_status
from hsm_pool.partition.core.access.azure_rbac import ManagementDenied, OvertakenByReset
from hsm_pool.partition.core.access.azure_role_rules import ChangeRejected
from hsm_pool.partition.core.access.resource_scopes import PREFIXES

_CODE: Final = {
    "INVALID_ARGUMENT": "BadParameter",
    "UNAUTHENTICATED": "Unauthorized",
    "PERMISSION_DENIED": "AccessDenied",
    "ALREADY_EXISTS": "Conflict",
    "RESOURCE_EXHAUSTED": "Throttled",
    "UNAVAILABLE": "ServiceUnavailable",
    "INTERNAL": "InternalError",
}
_CODE_BY_REASON: Final = {
    "BACKUP_JOB_NOT_FOUND": "NotFound",
    "DELETED_KEY_NOT_FOUND": "KeyNotFound",
    "KEY_SOFT_DELETED": "KeyNotFound",
    "KEY_NOT_USABLE": "Forbidden",
    "DISALLOWED_BY_POLICY": "Forbidden",
}
POLICY_INNER_CODE: Final = "ForbiddenByGovernancePolicy"
"""Source: external-secrets issue 6173, for a vault. A Managed HSM's code is unverified."""


def status_of(error: MHSMError, *, in_vault: bool = False, operation: str = "") -> int:
    return http_status(error.code, error.reason, in_vault=in_vault, operation=operation)


def body_of(
    error: MHSMError, correlation_id: str, path: Sequence[str] = (), operation: str = ""
) -> dict[str, object]:
    """Build the JSON error body for an MHSMError in a request whose URL has the segments ``path``.

    ``operation`` is the request's audit name. If no Azure error code is known for the error, the code is
    derived from its ``reason``.
    """
    is_resource = bool(path) and path[0].lower() == "subscriptions"
    code = (is_resource and _resource_code(error, path)) or _hsm_code(error, path, operation)
    message = f"{error.message} (Activity ID: {correlation_id})"
    if isinstance(error, DisallowedByPolicy):
        if is_resource and path[-2].lower() == "vaults":
            return error_body("RequestDisallowedByPolicy", message)
        return error_body(code, message, POLICY_INNER_CODE)
    if isinstance(error, DeniedByFirewall):
        return error_body("Forbidden", message, "ForbiddenByFirewall")
    return with_null_inner_error(error_body(code, message), path)


def with_null_inner_error(body: dict[str, Any], path: Sequence[str]) -> dict[str, Any]:
    """Add ``innererror: null`` to an error under /backup or /restore, as a Managed HSM does."""
    if "".join(path[:1]).lower() not in {"backup", "restore"}:
        return body
    return {"error": {"innererror": None, **body["error"]}}


def _hsm_code(error: MHSMError, path: Sequence[str], operation: str) -> str:
    if code := BAD_REQUESTS.get((operation, error.reason)):
        return code
    collection = "".join(path[:1]).lower()
    match error:
        case BackupRefused() if operation == "KeyRestore":
            return "MalformedBackupBlob"
        case InvalidField() if collection == "settings" and error.metadata.get("field") == "name":
            return "InvalidSetting"
        case ExternalKeyManagerMissing() if collection == "ekm":
            return "NotFound"
    return code_of_error(error)


def _resource_code(error: MHSMError, path: Sequence[str]) -> str:
    """Return Resource Manager's error code if it differs from the data plane's, and otherwise ""."""
    match error:
        case ChangeRejected():
            return error.azure_code
        case PermissionDenied():
            return "AuthorizationFailed"
        case VaultNotFound() | KeyNotFound() | KeySoftDeleted():
            return "ResourceNotFound"
        case VaultExists() | KeyExists() if error.metadata.get("state") == "deleted":
            return "ConflictError"
        case InvalidField() if error.metadata.get("field") == "name" and "vaults" in path[-2:-1]:
            return "VaultNameNotValid"
    return ""


def code_of_error(error: MHSMError) -> str:
    if isinstance(error, ManagementDenied):
        return "AuthorizationFailed"
    if isinstance(error, OvertakenByReset):
        return "Conflict"
    if isinstance(error, VaultExists) and error.metadata.get("cause") == "in_deleted_group":
        return "ResourceGroupDeletionBlocked"
    if isinstance(error, RoleAssignmentExists) and error.metadata.get("scope", "").startswith(PREFIXES):
        return "RoleAssignmentExists"  # Resource Manager's code; only it has these scopes
    if isinstance(error, VaultExists) and error.metadata.get("cause") == "other_group":
        return "VaultAlreadyExists"
    return _CODE_BY_REASON.get(error.reason) or _CODE.get(error.code) or code_of(error.reason)


def code_of(reason: str) -> str:
    """Convert a reason such as KEY_NOT_FOUND to Azure's style, KeyNotFound."""
    return reason.title().replace("_", "")
