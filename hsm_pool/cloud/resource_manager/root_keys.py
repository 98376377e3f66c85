"""Protects a resource's random root key with a customer-managed key, and tracks the loss of that key.

Nothing runs in the background. Each check unwraps the root key, and dates a change from the key's own
attributes. A change that leaves no date, such as a removed role, is dated to the previous check.
"""

from __future__ import annotations

import secrets
import threading
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Final
from urllib.parse import urlsplit

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.resource_manager.compat import Compatibility
from hsm_pool.cloud.resource_manager.key_client import Cause, KeyClient, KeyProblem, KeyState, KeyUrl
from hsm_pool.common.azure import azure_hosts
from hsm_pool.common.azure.compat_rules import HSM_PURGE_PROTECTION, KEY_ROTATION_DELAY, SQL_HEALING_DELAY
from hsm_pool.common.azure.resource_ids import ResourceId
from security_domain.encoding import decode_lenient

MINUTE_MS: Final = 60_000
_KIND: Final = "rootKeys"
_ROOT_KEY_BYTES: Final = 32
_ALGORITHM: Final = "RSA-OAEP-256"
_SAVE_INTERVAL_MS: Final = 1_000
"""A check that changes only the time is saved at most this often."""
_VERSION_PAGES_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class Service:
    """How an Azure service treats its customer-managed key."""

    key_bits: Collection[int]
    error_codes: Mapping[Cause, str]
    """The error codes of a failed set-up."""
    delay_ms: int
    """How long the resource keeps working without the key."""
    rotation_ms: int
    """How long after a rotation the service can still need the previous version."""
    recovery_ms: int | None = None
    """After a longer loss, the key must be revalidated. None means that the resource always recovers."""
    healing_ms: int = 0
    """How long an automatic recovery takes if ``sql-healing-delay`` is enforced."""
    lenient_rotation_ms: int | None = None
    """A shorter ``rotation_ms`` for pools that do not enforce the delay. Relying on it is a finding."""
    key_errors: Mapping[KeyState, tuple[int, str]] = field(default_factory=dict)
    """Statuses and codes that take precedence over ``error_codes``."""

    def error(self, problem: KeyProblem) -> ApiError:
        status, code = self.key_errors.get(problem.key_state) or (400, self.error_codes[problem.cause])
        return ApiError(status, code, str(problem))


@dataclass(frozen=True, slots=True)
class KeyChoice:
    url: str
    principal_id: str
    """Empty if the resource lacks the identity."""
    follows_latest: bool


@dataclass(frozen=True, slots=True)
class RootKey:
    """A wrapped root key and the result of its latest check. Times are on the first pool's clock."""

    url: str
    """The key version that wrapped it."""
    wrapped: str = ""
    """Empty until the key has been accessible once."""
    principal_id: str = ""
    wrapped_ms: int = 0
    checked_ms: int = 0
    lost_ms: int = 0
    """When the key became unusable, or 0."""
    cause: str = ""
    message: str = ""
    is_revoked: bool = False
    """Whether the service's delay has passed."""
    needs_revalidation: bool = False
    heals_ms: int = 0
    """When the automatic recovery that is in progress completes, or 0."""


class RootKeys:
    """Thread-safe. The other methods send requests, so only :meth:`save` may run in a transaction."""

    def __init__(self, documents: DocumentStore, client: KeyClient, compat: Compatibility) -> None:
        self._compat = compat
        self._documents = documents
        self._client = client
        self._lock = threading.Lock()
        self._unwrapped: dict[str, str] = {}
        """Root keys by their wrapped form, in memory only, as a service caches them."""

    def prepare(self, resource: ResourceId, service: Service, choice: KeyChoice | None) -> RootKey | None:
        """Wrap the root key with a newly chosen key; None selects the service's own key. Nothing is saved.

        Raises:
            ApiError: The new key or the previous one cannot be used.
        """
        stored = self._load(resource)
        try:
            now_ms = self._client.now_ms()
            key = choice and self._read_key(choice)
            if choice and key:
                self._check_suitable(choice, key, service, now_ms)
            root_key = (
                self._recover(stored, service, choice) if stored and stored.wrapped else _new_root_key()
            )
            return self._wrap(choice, key, root_key, now_ms) if choice and key else None
        except KeyProblem as problem:
            raise service.error(problem) from None

    def validate(self, service: Service, choice: KeyChoice) -> None:
        """Raise ApiError unless a key could protect a root key."""
        try:
            now_ms, key = self._client.now_ms(), self._read_key(choice)
            self._check_suitable(choice, key, service, now_ms)
            self._wrap(choice, key, _new_root_key(), now_ms)
        except KeyProblem as problem:
            raise service.error(problem) from None

    def save(self, resource: ResourceId, root_key: RootKey | None) -> None:
        """Store or delete a resource's root key. It is also deleted together with the resource."""
        if root_key:
            self._documents.put(_document_key(resource), _KIND, asdict(root_key))
        else:
            self._documents.delete(_document_key(resource))

    def check(self, resource: ResourceId, service: Service, choice: KeyChoice) -> RootKey:
        """Return the current state, after following a rotation. An unavailable pool changes nothing."""
        stored = self._load(resource)
        before = stored or RootKey(choice.url)
        try:
            state = self._check_key(before, service, choice, self._client.now_ms())
        except ApiError:
            return before
        is_recent = abs(state.checked_ms - before.checked_ms) < _SAVE_INTERVAL_MS
        if not (is_recent and replace(state, checked_ms=before.checked_ms) == before):
            # A testing pool's documents are read-only while its primary region is stopped.
            with suppress(ApiError), self._documents.transaction():
                if self._load(resource) == stored and self._documents.get(resource.key):
                    self.save(resource, state)
        return state

    def _load(self, resource: ResourceId) -> RootKey | None:
        stored = self._documents.get(_document_key(resource))
        return RootKey(**stored) if stored else None

    def _check_key(self, state: RootKey, service: Service, choice: KeyChoice, now_ms: int) -> RootKey:
        if state.needs_revalidation:
            return state

        def since_last_check(time_ms: int) -> int:
            return min(max(time_ms, state.checked_ms or now_ms), now_ms)

        try:
            current, key = self._use(state, service, choice, now_ms)
        except KeyProblem as problem:
            is_dated = problem.cause is Cause.KEY and not state.lost_ms
            lost_ms = state.lost_ms or since_last_check(
                self._lost_ms(state, choice, now_ms) if is_dated else 0
            )
            state = replace(
                state, lost_ms=lost_ms, cause=problem.cause, message=str(problem), checked_ms=now_ms
            )
        except ApiError:
            pass  # an unavailable Managed HSM neither starts nor ends a loss
        else:
            restored_ms = since_last_check(1000 * key["attributes"]["updated"])
            loss_ms = restored_ms - state.lost_ms if state.lost_ms else 0
            if service.recovery_ms is not None and loss_ms > service.recovery_ms:
                return replace(state, is_revoked=True, needs_revalidation=True)
            starts_healing = loss_ms >= service.delay_ms and self._compat.enforces(SQL_HEALING_DELAY)
            heals_ms = restored_ms + service.healing_ms if starts_healing else state.heals_ms
            state = replace(current, heals_ms=heals_ms if now_ms < heals_ms else 0)
        is_lost = bool(state.lost_ms) and now_ms >= state.lost_ms + service.delay_ms
        return replace(state, is_revoked=is_lost or now_ms < state.heals_ms)

    def _use(
        self, state: RootKey, service: Service, choice: KeyChoice, now_ms: int
    ) -> tuple[RootKey, Document]:
        """Unwrap the root key, and rewrap it if there is a newer version. Return the key that protects it."""
        if not state.wrapped:
            key = self._read_key(choice)
            self._check_suitable(choice, key, service, now_ms)
            return self._wrap(choice, key, _new_root_key(), now_ms), key
        key = {}
        if choice.follows_latest:
            with suppress(KeyProblem):  # the previous version stays in use
                key = self._read_key(choice)
                is_early = now_ms < _created_ms(key) + service.rotation_ms
                waits = is_early and self._compat.enforces(KEY_ROTATION_DELAY)
                if _version(key) != KeyUrl.parse(state.url).version and not waits:
                    self._check_suitable(choice, key, service, now_ms)
                    root_key = self._before_rotation(state, service, choice, key, now_ms)
                    return self._wrap(choice, key, root_key, now_ms), key
        if not key or _version(key) != KeyUrl.parse(state.url).version:
            key = self._read_key(KeyChoice(state.url, choice.principal_id, follows_latest=False))
        _check_valid(key, now_ms)  # a vault still unwraps with an expired key
        self._unwrap(state, choice.principal_id)
        return RootKey(state.url, state.wrapped, choice.principal_id, state.wrapped_ms, now_ms), key

    def _before_rotation(
        self, state: RootKey, service: Service, choice: KeyChoice, latest: Document, now_ms: int
    ) -> str:
        """Return the root key, also if Azure would have rewrapped it before its version was disabled."""
        try:
            return self._unwrap(state, choice.principal_id)
        except KeyProblem:
            cached = self._unwrapped.get(state.wrapped)
            lenient_ms = None if self._compat.enforces(KEY_ROTATION_DELAY) else service.lenient_rotation_ms
            overlap_ms = self._lost_ms(state, choice, now_ms) - _created_ms(latest)
            if not cached or overlap_ms < (lenient_ms or service.rotation_ms):
                raise
            if overlap_ms < service.rotation_ms:
                message = f"revoked {state.url} only {overlap_ms // MINUTE_MS} minutes after its rotation"
                self._compat.report(Request("GET", "/", {}), KEY_ROTATION_DELAY, message)
            return cached

    def _recover(self, state: RootKey, service: Service, choice: KeyChoice | None) -> str:
        """Return the root key for a change of key or identity."""
        if choice:
            with suppress(KeyProblem):
                return self._unwrap(state, choice.principal_id)
        try:
            return self._unwrap(state, state.principal_id)
        except KeyProblem as problem:
            previous = KeyChoice(state.url, state.principal_id, follows_latest=False)
            cached = self._unwrapped.get(state.wrapped)
            if cached and not self._check_key(state, service, previous, self._client.now_ms()).is_revoked:
                return cached
            raise KeyProblem(problem.cause, f"The current key must be accessible. {problem}") from None

    def _lost_ms(self, state: RootKey, choice: KeyChoice, now_ms: int) -> int:
        """Return when the key version was disabled, deleted or expired, or 0 if the identity cannot tell."""
        url = KeyUrl.parse(state.url)
        with suppress(KeyProblem, ApiError):
            target = f"/keys/{url.name}/versions"
            for _ in range(_VERSION_PAGES_MAX):
                page = self._client.call(choice.principal_id, url.host, target)
                for item in page["value"]:
                    if item["kid"].endswith(url.version):
                        return _unusable_since_ms(item["attributes"], now_ms)
                if not page.get("nextLink"):
                    break
                target = f"/keys/{url.name}/versions?{urlsplit(page['nextLink']).query}"
        with suppress(KeyProblem, ApiError):
            deleted = self._client.call(choice.principal_id, url.host, f"/deletedkeys/{url.name}")
            return 1000 * int(deleted["deletedDate"])
        return 0

    def _check_suitable(self, choice: KeyChoice, key: Document, service: Service, now_ms: int) -> None:
        _check_type(key, service)
        _check_valid(key, now_ms)
        if "Purgeable" not in key["attributes"]["recoveryLevel"]:
            return
        problem = KeyProblem(Cause.PURGEABLE, "The key's vault or Managed HSM must have purge protection.")
        host = KeyUrl.parse(choice.url).host
        if not host.endswith(f".{azure_hosts.HSM_DOMAIN}"):
            raise problem
        message = f"chose a customer-managed key in {host}, which has no purge protection"
        try:
            self._compat.report(
                Request("GET", "/", {}), HSM_PURGE_PROTECTION, message, service.error(problem)
            )
        except ApiError as error:  # the callers take an ApiError for an unavailable pool
            raise KeyProblem(Cause.PURGEABLE, str(error)) from None

    def _read_key(self, choice: KeyChoice) -> Document:
        url = KeyUrl.parse(choice.url)
        version = "" if choice.follows_latest else url.version
        return self._client.call(choice.principal_id, url.host, f"/keys/{url.name}/{version}")

    def _wrap(self, choice: KeyChoice, key: Document, root_key: str, now_ms: int) -> RootKey:
        url = replace(KeyUrl.parse(choice.url), version=_version(key))
        wrapped = self._operate(url, choice.principal_id, "wrapkey", root_key)
        state = RootKey(str(url), wrapped, choice.principal_id, now_ms, now_ms)
        if self._unwrap(state, choice.principal_id) != root_key:
            raise KeyProblem(Cause.UNSUITABLE, f"The key {url} does not unwrap what it wrapped.")
        return state

    def _unwrap(self, state: RootKey, principal_id: str) -> str:
        root_key = self._operate(KeyUrl.parse(state.url), principal_id, "unwrapkey", state.wrapped)
        with self._lock:
            self._unwrapped[state.wrapped] = root_key
            if len(self._unwrapped) > limits.CLOUD_DOCUMENTS_MAX:
                del self._unwrapped[next(iter(self._unwrapped))]
        return root_key

    def _operate(self, url: KeyUrl, principal_id: str, operation: str, value: str) -> str:
        target, body = f"/keys/{url.name}/{url.version}/{operation}", {"alg": _ALGORITHM, "value": value}
        return str(self._client.call(principal_id, url.host, target, body)["value"])


def _document_key(resource: ResourceId) -> str:
    return f"{resource.key}//root-key"  # no request path has an empty segment


def _new_root_key() -> str:
    return secrets.token_urlsafe(_ROOT_KEY_BYTES)


def _version(key: Document) -> str:
    return str(key["key"]["kid"]).rpartition("/")[2]


def _created_ms(key: Document) -> int:
    return 1000 * int(key["attributes"]["created"])


def _unusable_since_ms(attributes: Document, now_ms: int) -> int:
    """An expiry date can be set in the past, so no loss is earlier than the last update."""
    expires_ms = 1000 * int(attributes.get("exp") or 0)
    has_expired = attributes["enabled"] and expires_ms <= now_ms
    return max(1000 * int(attributes["updated"]), expires_ms if has_expired else 0)


def _check_valid(key: Document, now_ms: int) -> None:
    attributes, now = key["attributes"], now_ms // 1000
    url = key["key"]["kid"]
    if not attributes["enabled"]:
        raise KeyProblem(Cause.KEY, f"The key {url} is disabled.", KeyState.DISABLED)
    if attributes.get("exp") and attributes["exp"] <= now:
        raise KeyProblem(Cause.KEY, f"The key {url} has expired.", KeyState.EXPIRED)
    if now < (attributes.get("nbf") or 0):
        raise KeyProblem(Cause.KEY, f"The key {url} is not valid yet.")


def _check_type(key: Document, service: Service) -> None:
    public = key["key"]
    bits = int.from_bytes(decode_lenient(public.get("n", ""))).bit_length()
    if bits not in service.key_bits or not {"wrapKey", "unwrapKey"} <= set(public["key_ops"]):
        sizes = " or ".join(map(str, service.key_bits))
        message = f"The key must be an RSA key of {sizes} bits that allows wrapKey and unwrapKey."
        raise KeyProblem(Cause.UNSUITABLE, message)
