"""The resource type ``Microsoft.Storage/storageAccounts``.

Source: Azure Storage, "Customer-managed keys for Azure Storage encryption" and "Common REST API error codes".
"""

from __future__ import annotations

import base64
import re
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager import encrypted
from hsm_pool.cloud.resource_manager.encrypted import PRIVATE, EncryptedResources, Encryption
from hsm_pool.cloud.resource_manager.key_client import Cause, KeyUrl
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, ResourceType
from hsm_pool.cloud.resource_manager.root_keys import MINUTE_MS, KeyChoice, RootKey, Service
from hsm_pool.cloud.resource_manager.stored import require_stored
from hsm_pool.common import timestamps
from hsm_pool.common.azure import compat_rules
from hsm_pool.common.azure.arm_json import folded
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.Storage/storageAccounts"
_NAME: Final = re.compile(r"[a-z0-9]{3,24}")
_KEY_NAMES: Final = ("key1", "key2")
_KEY_FIELD_VERSIONS: Final = ("2015-05-01-preview", "2015-06-15")
"""These API versions return each key as a field."""
_KEY_BYTES: Final = 64
_OWN_KEY, _VAULT_KEY = "Microsoft.Storage", "Microsoft.Keyvault"
_NOT_ENFORCED: Final[encrypted.Restrictions] = {
    "networkAcls.defaultAction": ("allow",),
    "publicNetworkAccess": ("enabled",),
    "allowCrossTenantReplication": ("true",),
    "allowedCopyScope": (),
    "minimumTlsVersion": ("tls1_0", "tls1_1", "tls1_2"),
    "immutableStorageWithVersioning.enabled": ("false",),
    "sasPolicy": (),
}
_SERVICE: Final = Service(
    key_bits=(2048, 3072, 4096),
    error_codes={
        Cause.IDENTITY: "KeyVaultAuthenticationFailure",
        Cause.DENIED: "KeyVaultAuthenticationFailure",
        Cause.VAULT: "KeyVaultVaultNotFound",
        Cause.KEY: "KeyVaultEncryptionKeyNotFound",
        Cause.UNSUITABLE: "KeyVaultPolicyError",
        Cause.PURGEABLE: "KeyVaultPolicyError",
    },
    delay_ms=10 * MINUTE_MS,
    rotation_ms=24 * 60 * MINUTE_MS,
)
_DATA_ERRORS: Final[dict[str, str]] = {
    Cause.IDENTITY: "KeyVaultAccessTokenCannotBeAcquired",
    Cause.VAULT: "KeyVaultVaultNotFound",
}


@dataclass(frozen=True, slots=True)
class Account:
    id: ResourceId
    instance_id: str
    """Distinguishes this account from a deleted one that had the same name."""
    keys: tuple[str, ...] = field(repr=False)
    """The account keys, in base64."""
    properties: Document = field(repr=False)

    def admits(self, *, trusted_service: bool) -> bool:
        """Return whether the network rules admit another Azure service."""
        properties = folded(JsonFields({"properties": self.properties}), "properties")
        rules = folded(properties, "networkAcls")
        # Any other value restricts access, such as the mask that a deployment stores for a secure value.
        is_public = properties.string("publicnetworkaccess").lower() in {"", "enabled"}
        if not is_public or rules.string("defaultaction").lower() not in {"", "allow"}:
            return trusted_service and "azureservices" in (rules.string("bypass") or "AzureServices").lower()
        return True


class StorageAccounts:
    """Handles requests for storage accounts, and answers the data plane's questions. Thread-safe."""

    def __init__(self, resources: EncryptedResources) -> None:
        self._resources = resources
        self._documents = resources.documents

    def types(self) -> Sequence[ResourceType]:
        accounts = self._resources.recorded(TYPE, self._build, _NOT_ENFORCED, _aliases)
        return [
            self._resources.with_key(accounts, _ENCRYPTION),
            ResourceType(f"{TYPE}/listKeys", post=self._list_keys),
            ResourceType(f"{TYPE}/regenerateKey", post=self._regenerate_key),
            ResourceType(
                "Microsoft.Storage/checkNameAvailability", post=self._check_name, access=Access.EVERYONE
            ),
        ]

    def account(self, name: str) -> Account | None:
        """Return the account that a host name starts with, or None. This sends no request."""
        for stored in self._documents.find(_alias(name)):
            private = stored[PRIVATE]
            keys = tuple(private["keys"].values())
            return Account(ResourceId.parse(stored["id"]), private["instance_id"], keys, stored["properties"])
        return None

    def key_error(self, account: Account) -> str | None:
        """Return None if the account's data may be used now, and otherwise the error code of Azure's 403.

        For an account with a customer-managed key, this unwraps the root key as the account's identity.
        """
        state = self._resources.state(account.id, _ENCRYPTION)
        if state and state.is_revoked:
            return _DATA_ERRORS.get(state.cause, "KeyVaultEncryptionKeyNotFound")
        return None

    def _build(self, call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
        name = call.id.name.lower()
        if stored is None and not _NAME.fullmatch(call.id.name):
            error = ApiError(400, "AccountNameInvalid", f"{call.id.name} is not a valid account name.")
            call.report(compat_rules.STORAGE_ACCOUNT_NAME, f"named a storage account {call.id.name}", error)
        if stored is None and self.account(name):
            raise ApiError(409, "StorageAccountAlreadyTaken", f"The storage account name {name} is taken.")
        given, before = folded(body, "properties"), stored or {}
        has_sku = "sku" in map(str.lower, body.value) or "accounttype" in given  # its name before 2016
        if stored is None and not (body.string("location") and has_sku):
            message = f"created the storage account {name} without location or sku"
            call.report(compat_rules.STORAGE_REQUIRED_FIELDS, message, ApiError(400, "BadRequest", ""))
        encryption = given if "encryption" in given else folded(JsonFields(before), "properties")
        account: Document = {"kind": "StorageV2"} | encrypted.record(
            body,
            _new_private() | before.get(PRIVATE, {}) | {"recorded": False},
            encryption=_encryption(folded(encryption, "encryption")),
            primaryEndpoints=None,
            primaryLocation=before.get("location") or body.string("location") or None,
            statusOfPrimary="available",
        )
        if sku := body.nested("sku").string("name"):
            tier = "Premium" if sku.lower().startswith("premium") else "Standard"
            account["sku"] = {**body.nested("sku").value, "tier": tier}
        return account

    def _list_keys(self, call: ArmCall, regenerate: str = "") -> Response:
        with self._documents.transaction():
            stored = require_stored(self._documents, call.id.parent)
            if regenerate or PRIVATE not in stored:  # an earlier release recorded accounts without keys
                stored.setdefault(PRIVATE, _new_private() | {"recorded": True})
                stored[PRIVATE]["keys"] |= {regenerate: _new_key()} if regenerate else {}
                self._documents.put(call.id.parent.key, TYPE, stored, _aliases(stored))
        keys = stored[PRIVATE]["keys"].items()
        if call.request.query["api-version"] in _KEY_FIELD_VERSIONS:
            return Response(200, dict(keys))
        return Response(200, {"keys": [{"keyName": n, "value": v, "permissions": "FULL"} for n, v in keys]})

    def _regenerate_key(self, call: ArmCall) -> Response:
        body = JsonFields(call.request.json())
        if body.string("keyName") not in _KEY_NAMES:
            raise body.field_error("must be key1 or key2", "keyName")
        return self._list_keys(call, body.string("keyName"))

    def _check_name(self, call: ArmCall) -> Response:
        name = JsonFields(call.request.json()).string("name")
        if not _NAME.fullmatch(name):
            reason, message = "AccountNameInvalid", "The name must have 3 to 24 lowercase letters and digits."
        elif self.account(name):
            reason, message = "AlreadyExists", f"The storage account name {name} is taken."
        else:
            return Response(200, {"nameAvailable": True})
        return Response(200, {"nameAvailable": False, "reason": reason, "message": message})


def _alias(name: str) -> str:
    return f"storage:{name.lower()}"


def _aliases(account: Document) -> list[str]:
    """An account whose name Azure would reject is stored, but has no host."""
    return [_alias(account["name"])] if _NAME.fullmatch(account["name"].lower()) else []


def _new_key() -> str:
    return base64.b64encode(secrets.token_bytes(_KEY_BYTES)).decode()


def _new_private() -> Document:
    return {"instance_id": secrets.token_hex(16), "keys": {name: _new_key() for name in _KEY_NAMES}}


def _encryption(given: JsonFields) -> Document:
    """Return ``properties.encryption`` in Azure's spelling."""
    source = given.string("keysource").lower() or _OWN_KEY.lower()
    if source not in {_OWN_KEY.lower(), _VAULT_KEY.lower()}:
        raise given.field_error(f"must be {_OWN_KEY} or {_VAULT_KEY}", "keySource")
    named = given.nested("services")
    services = {
        name: {"enabled": True, "keyType": "Account", **named.nested(name).value}
        for name in ("blob", "file", *named.value)
    }
    result: Document = {"keySource": _OWN_KEY, "services": services}
    if (twice := given.flag("requireinfrastructureencryption")) is not None:
        result["requireInfrastructureEncryption"] = twice
    if source == _VAULT_KEY.lower():
        key, identity = folded(given, "keyvaultproperties"), folded(given, "identity")
        if identity.string("federatedidentityclientid"):
            raise identity.field_error("is not supported: there is one tenant", "federatedIdentityClientId")
        names = {name: key.string(name) for name in ("keyvaulturi", "keyname", "keyversion")}
        result |= {"keySource": _VAULT_KEY, "keyvaultproperties": names}
        if user_assigned := identity.string("userassignedidentity"):
            result["identity"] = {"userAssignedIdentity": user_assigned}
    return result


def _choose(account: Document) -> KeyChoice | None:
    encryption = account["properties"].get("encryption", {})
    if account[PRIVATE].get("recorded") or encryption["keySource"] != _VAULT_KEY:
        return None
    key = encryption["keyvaultproperties"]
    text = f"{key['keyvaulturi'].rstrip('/')}/keys/{key['keyname']}/{key['keyversion']}"
    url = KeyUrl.parse(text, "properties.encryption.keyvaultproperties")
    principal_id = encrypted.principal_of(
        account, encryption.get("identity", {}).get("userAssignedIdentity", "")
    )
    return KeyChoice(str(url), principal_id, follows_latest=not url.version)


def _show(properties: Document, state: RootKey) -> None:
    properties["encryption"]["keyvaultproperties"] |= {
        "currentVersionedKeyIdentifier": state.url,
        "lastKeyRotationTimestamp": timestamps.from_unix(state.wrapped_ms // 1000),
    }


_ENCRYPTION: Final = Encryption(_SERVICE, _choose, _show)
