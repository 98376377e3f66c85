"""Decides whether a request to a blob endpoint is forwarded to Azurite.

Azurite verifies account keys and shared access signatures. It cannot verify tokens, so this module does, and
then signs the request with the account's key.
"""

from __future__ import annotations

import base64
import hmac
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Protocol
from urllib.parse import parse_qsl

from hsm_pool.cloud.blobs import lookup, operations, probes
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.resource_manager.compat import Compatibility
from hsm_pool.cloud.tenant.principals import Caller, Principals
from hsm_pool.common.azure import action_patterns, azure_hosts, compat_rules
from hsm_pool.common.azure.resource_ids import contains
from hsm_pool.data_directory.cloud_settings import BLOB_DOMAIN
from security_domain.encoding import decode_lenient

AUDIENCE: Final = "https://storage.azure.com"
_SIGNED_HEADERS: Final = (
    *("content-encoding", "content-language", "content-length", "content-md5", "content-type", "date"),
    *("if-modified-since", "if-match", "if-none-match", "if-unmodified-since", "range"),
)
_LITE_HEADERS: Final = ("content-md5", "content-type", "date")
_NO_BODY: Final = ("content-length", "0")
_COLLATION: Final = str.maketrans("_-", "\x01\x02")
"""Azurite sorts header names with these characters before digits and letters."""
_KEY_MESSAGES: Final = {
    "KeyVaultEncryptionKeyNotFound": "The key vault key is not found to unwrap the encryption key.",
    "KeyVaultVaultNotFound": "The key vault is not found for encryption.",
}
_RECORD_INSTEAD: Final = "Resource Manager can record the resource: use a template or azapi_resource."
_WITH_ACCOUNT_ID: Final = (
    f"{_RECORD_INSTEAD} With azurerm 4 (but not 3), you can also set storage_account_id."
)
_ALTERNATIVES: Final = {
    "file": _WITH_ACCOUNT_ID,
    "queue": _WITH_ACCOUNT_ID,
    "table": _RECORD_INSTEAD,
    "dfs": "Use a blob container and the blob endpoint instead.",
}
"""What to do instead of using each service that is not simulated."""


@dataclass(frozen=True, slots=True)
class Account:
    name: str
    scope: str
    """The key of its resource id."""
    data_id: str
    """Names the directory of its blobs. It changes when the account is created again or the pool is reset."""
    keys: Sequence[str] = field(repr=False)
    allows_shared_key: bool = True


class Accounts(Protocol):
    def find(self, name: str) -> Account | None:
        """Return an account, or None if it does not exist."""

    def data_ids(self) -> set[str]:
        """Return the data ids of all accounts."""

    def key_error(self, name: str) -> str | None:
        """Return Azure's error code if the account's customer-managed key is unavailable."""

    def containers(self, account: Account) -> tuple[set[str], set[str]]:
        """Return the containers that Resource Manager has, and those whose blobs must be deleted first."""

    def finish_deletion(self, account: Account, container: str) -> None:
        """Store that the blobs of a deleted container are gone."""

    def record_container(self, account: Account, container: str, *, exists: bool) -> None:
        """Store that a client of the blob endpoint has created or deleted a container."""


class Access:
    """Admits requests. Thread-safe.

    ``grants`` returns the scope and the action patterns of each of a caller's roles.
    """

    def __init__(
        self,
        accounts: Accounts,
        principals: Principals,
        grants: Callable[[Caller], list[Document]],
        compat: Compatibility,
    ) -> None:
        self.accounts = accounts
        self._principals = principals
        self._grants = grants
        self.compat = compat

    def admit(self, request: Request) -> tuple[Account, dict[str, str]]:
        """Return the request's account, and the headers to replace before it is forwarded.

        Raises:
            ApiError: The request is rejected.
        """
        name = lookup.account_name(azure_hosts.normalize(request.headers.get("host", "")))
        account = self.accounts.find(name) if name else None
        if account is None:
            raise ApiError(404, "ResourceNotFound", "The storage account does not exist.")
        _check_supported(request, account)
        scheme, _, credential = request.headers.get("authorization", "").partition(" ")
        replaced = {}
        if scheme.lower() == "bearer":
            replaced = self._authorize(request, account, credential.strip())
            forwarded = replace(request, headers={**request.headers, **replaced})
            replaced["authorization"] = shared_key(forwarded, account)
        elif not scheme and "sig" not in request.query:
            raise self._challenge("NoAuthenticationInformation", "Anonymous access is not simulated.")
        elif not account.allows_shared_key:
            message = "Key based authentication is not permitted on this storage account."
            raise ApiError(403, "KeyBasedAuthenticationNotPermitted", message)
        elif operations.service(request) != "blob" and not has_key_signature(request, account):
            raise ApiError(
                403, "AuthenticationFailed", "The request must have a token or an account key's signature."
            )
        if operations.needs_key(request) and (code := self.accounts.key_error(name)):
            raise ApiError(403, code, _KEY_MESSAGES.get(code, "The account's encryption key is unavailable."))
        return account, replaced

    def _authorize(self, request: Request, account: Account, token: str) -> dict[str, str]:
        """Check a token, and return the headers that limit the request to what its roles allow."""
        caller = self._principals.caller(token)
        if caller is None:
            raise self._challenge("InvalidAuthenticationInfo", "The token is invalid or has expired.")
        claims = json.loads(decode_lenient(token.split(".")[1]))
        host = azure_hosts.normalize(request.headers["host"])
        if claims["aud"].rstrip("/") not in {AUDIENCE, f"https://{host}"}:
            raise self._challenge("InvalidAuthenticationInfo", f"The token's audience must be {AUDIENCE}.")
        if request.query.get("comp") in {"batch", "userdelegationkey"}:
            message = "Batches with a token and user delegation keys are not simulated. Use an account key."
            raise ApiError(400, "UnsupportedQueryParameter", message)
        return {} if caller.is_owner else self._check_roles(request, account, self._grants(caller))

    def _check_roles(self, request: Request, account: Account, grants: list[Document]) -> dict[str, str]:
        def has(action: str, target: str = request.target) -> bool:
            container = operations.container_and_blob(target)[0].lower()
            scope = f"{account.scope}/{operations.service(request)}services/default/containers/{container}"
            return any(contains(grant["scope"], scope) and _allows(grant, action) for grant in grants)

        source = request.headers.get("x-ms-copy-source")
        if source and not has(operations.READ_BLOB, source.partition(BLOB_DOMAIN)[2]):
            raise _not_authorized(operations.READ_BLOB)
        missing = [action for action in operations.actions(request) if not has(action)]
        if not missing:
            return {}
        conditions = operations.add_conditions(request)
        if missing == [operations.WRITE_BLOB] and conditions is not None and has(operations.ADD_BLOB):
            return conditions
        error = _not_authorized(" and ".join(missing))
        if not has(operations.basic_action(request)):
            raise error
        message = f"used the storage account {account.name} without {missing[0]}"
        self.compat.report(request, compat_rules.BLOB_ACTIONS, message, error)
        return {}

    def _challenge(self, code: str, message: str) -> ApiError:
        authority = f"https://{azure_hosts.LOGIN}/{self._principals.tenant_id}/oauth2/authorize"
        challenge = f"Bearer authorization_uri={authority} resource_id={AUDIENCE}"
        return ApiError(401, code, message, {"WWW-Authenticate": challenge})


def _not_authorized(action: str) -> ApiError:
    message = f"This request is not authorized to perform this operation. It needs {action}."
    return ApiError(403, "AuthorizationPermissionMismatch", message)


def _allows(grant: Mapping[str, Sequence[str]], action: str) -> bool:
    if operations.is_data_action(action):
        return action_patterns.allows(grant["dataActions"], grant["notDataActions"], action)
    return action_patterns.allows(grant["actions"], grant["notActions"], action)


def _check_supported(request: Request, account: Account) -> None:
    """Reject the requests with which Azurite would bypass the checks of this module."""
    service = operations.service(request)
    if service != "blob" and not (service == "queue" and probes.is_probe(request)):
        message = f"The {service} service is not simulated. {_ALTERNATIVES.get(service, '')}".rstrip()
        raise ApiError(400, "FeatureNotSupported", message)
    names = [name for name, _ in _parameters(request)]
    path = request.target.partition("?")[0]
    if not path.startswith("/") or "#" in request.target or "\\" in path or len(set(names)) < len(names):
        raise ApiError(400, "InvalidUri", "The URL must be a path, and must not repeat a parameter.")
    if "x-ms-blob-public-access" in request.headers:
        raise ApiError(409, "PublicAccessNotPermitted", "Public access to containers is not simulated.")
    if "x-http-method" in request.headers:
        raise ApiError(400, "UnsupportedHeader", "The header X-HTTP-Method is not supported.")
    source = request.headers.get("x-ms-copy-source")
    is_local = source and source.startswith(f"https://{account.name}.{BLOB_DOMAIN}/")
    if source is not None and not (is_local and not _is_signed(source) and not _is_signed(request.target)):
        message = "A copy must stay within the storage account, and must not use a shared access signature."
        raise ApiError(400, "CannotVerifyCopySource", message)


def _is_signed(url: str) -> bool:
    return "sig" in Request("GET", url).query


def _parameters(request: Request) -> list[tuple[str, str]]:
    pairs = parse_qsl(request.target.partition("?")[2], keep_blank_values=True)
    return sorted((name.lower(), value) for name, value in pairs)


def has_key_signature(request: Request, account: Account) -> bool:
    """Return whether a request is signed with one of the account's keys."""
    given = request.headers.get("authorization", "")
    lite = given.startswith("SharedKeyLite ")
    expected = (shared_key(request, account, index, lite=lite) for index in range(len(account.keys)))
    return any(hmac.compare_digest(given.encode(), header.encode()) for header in expected)


def shared_key(request: Request, account: Account, key_index: int = 0, *, lite: bool = False) -> str:
    """Return the Authorization header of Azure Storage's Shared Key or Shared Key Lite scheme."""
    headers = {name: value for name, value in request.headers.items() if (name, value) != _NO_BODY}
    own = sorted(
        (name for name in headers if name.startswith("x-ms-")), key=lambda n: n.translate(_COLLATION)
    )
    if lite:
        query = f"?comp={request.query['comp']}" if "comp" in request.query else ""
    else:
        query = "".join(f"\n{name}:{value}" for name, value in _parameters(request))
    lines = [
        request.method,
        *(headers.get(name, "") for name in (_LITE_HEADERS if lite else _SIGNED_HEADERS)),
        *(f"{name}:{headers[name].strip()}" for name in own),
        f"/{account.name}{request.target.partition('?')[0]}{query}",
    ]
    signature = hmac.digest(base64.b64decode(account.keys[key_index]), "\n".join(lines).encode(), "sha256")
    return f"SharedKey{'Lite' if lite else ''} {account.name}:{base64.b64encode(signature).decode()}"
