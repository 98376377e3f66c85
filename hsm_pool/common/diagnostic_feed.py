"""The REST contract through which diagnostic settings read a partition's audit log.

``GET /_mhsm/diagnostics?since=TIME[&vault=VAULT][&cursor=CURSOR]``
    Returns the records that :func:`source_of` assigns to the vault or, without one, to the Managed HSM.
    Records from before TIME or before the pool's latest reset are omitted. Only :data:`READER` may call it.

    - ``records``: audit records, oldest first. Every partition has a copy of the record of a write.
    - ``cursor``: where the next request to this partition continues. ``more`` is false at the log's end.
    - ``lost``: how many records, of any resource, retention removed before they were read.
    - ``replaced``: whether the cursor belongs to a log that the partition no longer has.
    - ``vault``: its ``group``, and whether it uses ``rbac``; null if there is no such vault.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

PATH: Final = "/_mhsm/diagnostics"
READER: Final = "diagnostic logs"
"""The named principal that may read the feed and do nothing else. It needs no role assignment.

The space makes it an invalid name in every request for credentials, so only the cloud process can act as it.
"""
_KEY_OPERATIONS: Final = frozenset(
    {"GetKeyAttestation", "GetRandomBytes", "EncryptWithIv", "DecryptWithIv", "SecureWrapKey"}
    | {"SecureUnwrapKey", "ListKeyResources", "GetKeyResource", "PutKeyResource"}
)
_SECRET_OPERATIONS: Final = frozenset(
    {"ListSecretResources", "GetSecretResource", "PutSecretResource", "PatchSecretResource"}
    | {"GetDeploymentSecret"}
)
_HSM_OPERATIONS: Final = frozenset(
    {"CreateRoleDefinition", "GetRoleDefinition", "ListRoleDefinitions", "DeleteRoleDefinition"}
    | {"CreateRoleAssignment", "GetRoleAssignment", "ListRoleAssignments", "DeleteRoleAssignment"}
    | {"BeginBackup", "BackupCreate", "ReadBackupPart", "FinishBackup", "GetBackupJob"}
    | {"BeginRestore", "CheckRestore", "StartRestore", "StageRestorePart", "CommitRestore", "CancelRestore"}
    | {"GetRestore", "GetRestoreJob", "RestoreKeyFromPart"}
)
_OUTSIDE_HSM: Final = ("subscriptions/", "vaults/", "_mhsm/")
"""The scopes and paths of Azure RBAC and of vault management, which the first pool also serves."""


def source_of(record: Mapping[str, Any]) -> str | None:
    """Return the vault whose diagnostic log has an audit record, "" for the Managed HSM, or None for neither.

    Only key, secret, certificate, local role and backup operations are in a diagnostic log.
    """
    name, properties = record["operationName"], record["properties"]
    first, slash, _ = properties.get("keyName", "").partition("/")
    vault: str = first if slash else properties.get("vault", "")
    is_key = name.startswith("Key") or name in _KEY_OPERATIONS
    if vault:
        is_object = is_key or name.startswith(("Secret", "Certificate")) or name in _SECRET_OPERATIONS
        return vault if is_object else None
    path = properties.get("requestUri", "").removeprefix("https://").partition("/")[2]
    scopes = (properties.get("scope", ""), *properties.get("checkedScopes", ()), path)
    is_outside = "managementAction" in properties or any(
        scope.lstrip("/").lower().startswith(_OUTSIDE_HSM) for scope in scopes
    )
    return "" if (is_key or name in _HSM_OPERATIONS) and not is_outside else None
