"""SQL servers, their keys and TDE protector, and the status of their databases. There is no database engine.

The protector is stored as the server's ``keyId``, where Azure also shows it.

Sources: Azure SQL, "Transparent data encryption with customer-managed key"; the error codes in the
specification of its ServerKeys API (2021-11-01).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager import encrypted
from hsm_pool.cloud.resource_manager.encrypted import PRIVATE, EncryptedResources, Encryption
from hsm_pool.cloud.resource_manager.key_client import Cause, KeyState, KeyUrl
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType, find_by_name, not_found
from hsm_pool.cloud.resource_manager.root_keys import MINUTE_MS, KeyChoice, RootKey, Service
from hsm_pool.cloud.resource_manager.stored import require_stored
from hsm_pool.common.azure.arm_json import folded
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.json_fields import JsonFields

TYPE: Final = "Microsoft.Sql/servers"
_KEYS, _PROTECTOR = f"{TYPE}/keys", f"{TYPE}/encryptionProtector"
_OWN_KEY, _VAULT_KEY = "ServiceManaged", "AzureKeyVault"
_ROTATES: Final = "autoRotationEnabled"
_SERVER_NOT_ENFORCED: Final[encrypted.Restrictions] = {
    "publicNetworkAccess": ("enabled",),
    "restrictOutboundNetworkAccess": ("disabled",),
    "minimalTlsVersion": ("none",),
    "administrators": (),
    "administratorLogin": (),
    "federatedClientId": (),
}
_DATABASE_NOT_ENFORCED: Final[encrypted.Restrictions] = {"encryptionProtector": (), "keys": ()}
_SERVICE: Final = Service(
    key_bits=(2048, 3072),
    error_codes={
        Cause.IDENTITY: "AzureKeyVaultNoServerIdentity",
        Cause.DENIED: "AzureKeyVaultMissingPermissions",
        Cause.VAULT: "AzureKeyVaultInvalidUri",
        Cause.KEY: "AzureKeyVaultKeyNotFound",
        Cause.UNSUITABLE: "AzureKeyVaultRsaKeyNotSupported",
        Cause.PURGEABLE: "SecurityInvalidAzureKeyVaultRecoveryLevel",
    },
    key_errors={
        KeyState.MISSING: (409, "AzureKeyVaultKeyNameNotFound"),
        KeyState.DISABLED: (400, "AzureKeyVaultKeyDisabled"),
        KeyState.EXPIRED: (400, "AzureKeyVaultInvalidExpirationDate"),
    },
    delay_ms=10 * MINUTE_MS,
    rotation_ms=24 * 60 * MINUTE_MS,
    lenient_rotation_ms=60 * MINUTE_MS,
    healing_ms=60 * MINUTE_MS,
    recovery_ms=30 * MINUTE_MS,
)


class SqlServers:
    """Handles requests for SQL servers and their children. Thread-safe."""

    def __init__(self, resources: EncryptedResources) -> None:
        self._resources = resources
        self._documents = resources.documents
        self._servers = resources.with_key(
            resources.recorded(TYPE, _server, _SERVER_NOT_ENFORCED), _ENCRYPTION
        )

    def types(self) -> Sequence[ResourceType]:
        databases = self._resources.recorded(f"{TYPE}/databases", _database, _DATABASE_NOT_ENFORCED)
        return [
            self._servers,
            encrypted.with_view(databases, self._with_status),
            ResourceType(_KEYS, self._find_key, self._list_keys, self._put_key, delete=self._delete_key),
            ResourceType(_PROTECTOR, self._find_protector, self._list_protectors, self._put_protector),
            ResourceType(f"{_PROTECTOR}/revalidate", post=self._revalidate),
        ]

    def _with_status(self, _: ArmCall, database: Document) -> Document:
        state = self._resources.state(ResourceId.parse(database["id"]).parent, _ENCRYPTION)
        database["properties"]["status"] = "Inaccessible" if state and state.is_revoked else "Online"
        return database

    def _require_server(self, server: ResourceId) -> Document:
        return require_stored(self._documents, server, "ParentResourceNotFound")

    def _protector_url(self, server: ResourceId) -> str:
        """Return the protector's identifier, or "". One without a version does not change in a rotation."""
        state = self._resources.state(server, _ENCRYPTION)
        chosen = self._require_server(server).get(PRIVATE, {}).get("keyId") or ""
        return state.url if state and chosen and KeyUrl.parse(chosen).version else chosen

    def _list_keys(self, call: ArmCall) -> list[Document]:
        server = call.id.parent
        stored = [key["properties"].get("uri", "") for key in self._documents.below(server.key, _KEYS)]
        return [_key(server, url) for url in dict.fromkeys(["", *stored, self._protector_url(server)])]

    def _find_key(self, call: ArmCall) -> Document | None:
        return find_by_name(self._list_keys(call), call.id.name)

    def _put_key(self, call: ArmCall) -> Response:
        """Add a key. Adding the protector again revalidates it."""
        server, given = call.id.parent, folded(JsonFields(call.request.json()), "properties")
        if given.string("serverkeytype").lower() == _OWN_KEY.lower():
            return Response(200, _key(server, ""))
        url = str(KeyUrl.parse(given.string("uri"), given.field("uri")))
        key = _key(server, url)
        if key["name"].lower() != call.id.name.lower():
            raise ApiError(
                400,
                "SecurityAzureKeyVaultInvalidKeyName",
                f"The name of this server key must be {key['name']}.",
            )
        if url == self._protector_url(server):
            self._resources.revalidate(server, _ENCRYPTION)
        else:
            choice = KeyChoice(
                url, _principal(self._require_server(server)), follows_latest=not KeyUrl.parse(url).version
            )
            self._resources.root_keys.validate(_SERVICE, choice)
        with self._documents.transaction():
            self._require_server(server)
            self._documents.put(call.id.key, _KEYS, key)
        return Response(200, key)

    def _delete_key(self, call: ArmCall) -> Response:
        if _key(call.id.parent, self._protector_url(call.id.parent))["name"].lower() == call.id.name.lower():
            raise ApiError(409, "AzureKeyVaultKeyInUse", "The key is the server's encryption protector.")
        return Response(200 if self._documents.get(call.id.key) else 204)

    def _list_protectors(self, call: ArmCall) -> list[Document]:
        server = call.id.parent
        key, rotates = (
            _key(server, self._protector_url(server)),
            self._require_server(server).get(PRIVATE, {}).get(_ROTATES),
        )
        properties = key["properties"] | {"serverKeyName": key["name"], _ROTATES: bool(rotates)}
        target = server.child("encryptionProtector", "current")
        return [key | {"id": str(target), "name": target.name, "type": _PROTECTOR, "properties": properties}]

    def _find_protector(self, call: ArmCall) -> Document | None:
        return self._list_protectors(call)[0] if call.id.name.lower() == "current" else None

    def _put_protector(self, call: ArmCall) -> Response:
        """Select a key. Selecting the protector again revalidates it."""
        server, given = call.id.parent, folded(JsonFields(call.request.json()), "properties")
        if call.id.name.lower() != "current":
            raise not_found(call.id)
        name = given.string("serverkeyname") or _OWN_KEY
        key = self._find_key(call.to(server.child("keys", name)))
        if key is None:
            raise ApiError(
                409, "ServerKeyDoesNotExists", f"The server has no key named {name}. Add the key first."
            )
        if given.string("serverkeytype").lower() != key["properties"]["serverKeyType"].lower():
            raise given.field_error(
                f"must be {key['properties']['serverKeyType']} for this key", "serverKeyType"
            )
        url = key["properties"].get("uri", "")
        if url == self._protector_url(server):
            self._resources.revalidate(server, _ENCRYPTION)
        changes = {"keyId": url or _OWN_KEY, _ROTATES: bool(given.flag(_ROTATES.lower()))}
        assert self._servers.patch
        self._servers.patch(call.to(server, "PATCH", {"properties": changes}))
        return Response(200, self._find_protector(call))

    def _revalidate(self, call: ArmCall) -> Response:
        self._resources.revalidate(call.id.parent.parent, _ENCRYPTION)
        return Response(200)


def _server(call: ArmCall, body: JsonFields, stored: Document | None) -> Document:
    """A request without ``keyId`` keeps the protector."""
    given, private = folded(body, "properties"), (stored or {}).get(PRIVATE, {})
    url = given.string("keyid") or private.get("keyId")
    rotates = given.flag(_ROTATES.lower())
    chosen = {
        "keyId": str(KeyUrl.parse(url, "properties.keyId")) if url and url != _OWN_KEY else None,
        _ROTATES: private.get(_ROTATES, False) if rotates is None else rotates,
    }
    return encrypted.record(
        body,
        chosen,
        state="Ready",
        fullyQualifiedDomainName=f"{call.id.name.lower()}.database.windows.net",
        keyId=None,
        autoRotationEnabled=None,
        administratorLoginPassword=None,
    )


def _database(_: ArmCall, body: JsonFields, __: Document | None) -> Document:
    """Azure's default SKU fills in for a missing one, without which az fails."""
    sku = {"name": "GP_Gen5", "tier": "GeneralPurpose", "family": "Gen5", "capacity": 2}
    objective = body.nested("sku").string("name") or "GP_Gen5_2"  # azurerm reads the SKU from this field
    return {"sku": sku} | encrypted.record(body, status=None, currentServiceObjectiveName=objective)


def _key(server: ResourceId, text: str) -> Document:
    """Return the server key for a key identifier, or the service's own key for ""."""
    name, properties = _OWN_KEY, {"serverKeyType": _OWN_KEY}
    if text:
        url = KeyUrl.parse(text)
        name = f"{url.host.partition('.')[0]}_{url.name}_{url.version}".rstrip("_")
        properties = {"serverKeyType": _VAULT_KEY, "uri": text}
    kind = properties["serverKeyType"].lower()
    return {
        "id": str(server.child("keys", name)),
        "name": name,
        "type": _KEYS,
        "kind": kind,
        "properties": properties,
    }


def _principal(server: Document) -> str:
    primary = folded(JsonFields(server), "properties").string("primaryuserassignedidentityid")
    return encrypted.principal_of(server, primary)


def _choose(server: Document) -> KeyChoice | None:
    url, rotates = server[PRIVATE]["keyId"], server[PRIVATE][_ROTATES]
    return KeyChoice(url, _principal(server), rotates or not KeyUrl.parse(url).version) if url else None


def _show(properties: Document, state: RootKey) -> None:
    properties["keyId"] = state.url


_ENCRYPTION: Final = Encryption(_SERVICE, _choose, _show)
