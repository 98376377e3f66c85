"""Checks that a key version is enabled, is within its validity period and permits an operation.

Source: Azure Key Vault, key attributes.
"""

from __future__ import annotations

from collections.abc import Callable

from hsm_pool.common import timestamps
from hsm_pool.common.keys.key_kinds import contract_name, enum_message
from hsm_pool.errors import KeyNotUsable, OperationNotPermitted
from hsm_pool.partition.core.model import KeyOperation, ObjectVersion

_EXEMPT_FROM_TIME = frozenset(
    {KeyOperation.DECRYPT, KeyOperation.UNWRAP_KEY, KeyOperation.VERIFY, KeyOperation.SECURE_UNWRAP_KEY}
)
"""Operations that are allowed before nbf and after exp, as in the real service (Azure key attributes).

Azure's page does not mention secureUnwrapKey, so it is treated like unwrapKey. The page lists no exception
for a disabled version, and the service rejects decrypt, sign and unwrap with one (KeyDisabled;
Azure/azure-sdk-for-python issue 45342): disabling a key is how its owner stops all use immediately.
"""


def _utc(time_ms: int) -> str:
    return timestamps.from_unix(time_ms // 1000)


def check_enabled(version: ObjectVersion, operation: str = "release") -> None:
    if not version.enabled:
        raise KeyNotUsable(
            f"{version.label} is disabled",
            cause="disabled",
            operation=operation,
            version_name=version.resource_name,
        )


def check_use(version: ObjectVersion, operation: KeyOperation, read_time_ms: Callable[[], int]) -> None:
    """Check that a key version may be used for ``operation``.

    ``read_time_ms`` is called only if a date matters, because it fails while the time is not known.

    Raises:
        OperationNotPermitted: The operation is not one of the version's key operations.
        KeyNotUsable: The version is disabled, not yet valid or expired.
    """
    if operation not in version.key.key_operations:
        permitted = ", ".join(map(contract_name, version.key.key_operations))
        text = f"{version.label} does not permit {contract_name(operation)}, only {permitted}"
        raise OperationNotPermitted(
            enum_message(text), operation=operation.name, version_name=version.resource_name
        )
    check_enabled(version, operation.azure_name)
    if operation in _EXEMPT_FROM_TIME or not (version.not_before_ms or version.expires_ms):
        return
    time_ms = read_time_ms()
    if version.not_before_ms and time_ms < version.not_before_ms:
        raise KeyNotUsable(
            f"{version.label} is not valid before {_utc(version.not_before_ms)}",
            cause="not_before",
            version_name=version.resource_name,
        )
    if version.expires_ms and time_ms >= version.expires_ms:
        raise KeyNotUsable(
            f"{version.label} expired at {_utc(version.expires_ms)}",
            cause="expires",
            version_name=version.resource_name,
        )
