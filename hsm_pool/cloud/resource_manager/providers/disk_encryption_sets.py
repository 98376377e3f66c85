"""The resource type ``Microsoft.Compute/diskEncryptionSets``. Disks and machines are only recorded.

Source: Azure Virtual Machines, "Server-side encryption of Azure Disk Storage".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager import encrypted
from hsm_pool.cloud.resource_manager.encrypted import EncryptedResources, Encryption
from hsm_pool.cloud.resource_manager.key_client import Cause, KeyUrl
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType
from hsm_pool.cloud.resource_manager.root_keys import MINUTE_MS, KeyChoice, RootKey, Service
from hsm_pool.common import timestamps
from hsm_pool.common.azure import compat_rules
from hsm_pool.common.azure.arm_json import folded
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.Compute/diskEncryptionSets"
_ROTATES: Final = "rotationToLatestKeyVersionEnabled"
_SERVICE: Final = Service(
    key_bits=(2048, 3072, 4096),
    error_codes={
        Cause.IDENTITY: "KeyVaultAccessForbidden",
        Cause.DENIED: "KeyVaultAccessForbidden",
        Cause.VAULT: "KeyVaultNotFound",
        Cause.KEY: "KeyVaultKeyNotEnabled",
        Cause.UNSUITABLE: "KeyVaultKeyNotSupported",
        Cause.PURGEABLE: "KeyVaultNotPurgeProtectionEnabled",
    },
    delay_ms=60 * MINUTE_MS,
    rotation_ms=60 * MINUTE_MS,
)


class DiskEncryptionSets:
    """Handles requests for disk encryption sets. Thread-safe."""

    def __init__(self, resources: EncryptedResources) -> None:
        self._resources = resources

    def types(self) -> Sequence[ResourceType]:
        kind = self._resources.recorded(TYPE, _build, {"federatedClientId": ("none",)})
        return [self._resources.with_key(kind, Encryption(_SERVICE, _choose, _show, waits_for_access=True))]


def _build(call: ArmCall, body: JsonFields, _: Document | None) -> Document:
    given = folded(body, "properties")
    key = folded(given, "activeKey")
    url = KeyUrl.parse(key.string("keyurl"), key.field("keyUrl"))
    if not url.version:
        error = ApiError(400, "InvalidParameter", "activeKey.keyUrl must have a version.")
        call.report(compat_rules.DISK_KEY_VERSION, f"gave {call.id.name} a key URL without a version", error)
    vault = {"sourceVault": key.nested("sourcevault").value} if "sourcevault" in key else {}
    return encrypted.record(
        body,
        activeKey={"keyUrl": str(url), **vault},
        encryptionType=given.string("encryptiontype") or "EncryptionAtRestWithCustomerKey",
        rotationToLatestKeyVersionEnabled=given.flag(_ROTATES.lower()),
        autoKeyRotationError=None,
        lastKeyRotationTimestamp=None,
    )


def _choose(resource: Document) -> KeyChoice:
    properties = resource["properties"]
    url = KeyUrl.parse(properties["activeKey"]["keyUrl"])
    user_assigned = next(iter(resource.get("identity", {}).get("userAssignedIdentities", {})), "")
    follows_latest = bool(properties.get(_ROTATES)) or not url.version
    return KeyChoice(str(url), encrypted.principal_of(resource, user_assigned), follows_latest)


def _show(properties: Document, state: RootKey) -> None:
    properties["activeKey"]["keyUrl"] = state.url
    if state.wrapped:
        properties["lastKeyRotationTimestamp"] = timestamps.from_unix(state.wrapped_ms // 1000)
    if state.is_revoked or (state.cause and not state.wrapped):
        code = _SERVICE.error_codes[Cause(state.cause)]
        properties["autoKeyRotationError"] = {"code": code, "message": state.message}
