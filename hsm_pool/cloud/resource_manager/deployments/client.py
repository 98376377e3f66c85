"""Sends a deployment's requests with its caller's rights, and keeps secure values out of their results."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.resource_manager.app_references import AppReferences
from hsm_pool.cloud.resource_manager.deployments.diagnostics import Diagnostics
from hsm_pool.cloud.resource_manager.deployments.history import Run
from hsm_pool.cloud.resource_manager.first_pool import Connections, FirstPool
from hsm_pool.cloud.resource_manager.policy import enforcement
from hsm_pool.cloud.resource_manager.provider import ArmCall
from hsm_pool.cloud.resource_manager.providers.recorded import (
    PARTLY_RECORDED_TYPES,
    SCRIPT_TYPE,
)
from hsm_pool.cloud.resource_manager.stored import NO_EFFECT_HEADER
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.values import REDACTED, is_secure, mark_like, redact, reveal
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.errors import InvalidField

_FINAL_STATES: Final = ("Succeeded", "Failed", "Canceled")
_CONNECTOR_TYPE: Final = "microsoft.servicelinker/linkers"
_POLL_SECONDS: Final = 0.25
_RETRY_SECONDS_MAX: Final = 10
_ALWAYS_REPLACED_LENGTH: Final = 4
"""A shorter secret is replaced in a message only where it is quoted."""


class Client:
    """The requests of one deployment and its nested deployments. Thread-safe.

    Attributes:
        run: Stops the requests.
        warnings: What the deployment did differently from Azure.
    """

    def __init__(
        self,
        call: ArmCall,
        run: Run,
        first_pool: FirstPool,
        guard: Callable[[Request, Callable[[], Response]], Response],
        references: AppReferences,
    ) -> None:
        self.run = run
        self.warnings = Diagnostics()
        self._call = replace(call.to(call.id), in_deployment=True, warn=self.warnings.add)
        self._references = references
        self._first_pool = first_pool
        self._guard = guard
        self._connections = Connections()
        self._simulated = set(map(str.lower, call.engine.type_names()))
        self._roles: dict[str, dict[str, str]] = {}

    def close(self) -> None:
        self._connections.close()

    def is_recorded(self, target: ResourceId) -> bool:
        """Return whether a resource's type has no effect."""
        return target.type.lower() not in self._simulated

    def masks(self, target: ResourceId, name: str) -> bool:
        """Return whether a top-level field has no effect, so that it is sent without its secure values."""
        is_recorded = self.is_recorded(target) or target.type.lower() in PARTLY_RECORDED_TYPES
        return name.lower() == "tags" or (is_recorded and name.lower() not in {"location", "identity"})

    def role_id(self, scope: ResourceId, name: str) -> str | None:
        """Return the GUID of the role with a display name."""
        call = self._call.to(scope.child("Microsoft.Authorization/roleDefinitions"))
        cache = self._roles  # a concurrent write replaces it
        if scope.key not in cache:
            roles = self._send(call).result()["value"]
            cache[scope.key] = {role["properties"]["roleName"].lower(): role["name"] for role in roles}
        return cache[scope.key].get(name.lower())

    def find(self, target: ResourceId) -> Document | None:
        """Return a resource group, which a template may read without a role."""
        group: Document | None = _as_json(self._call.engine.find(self._call.to(target)))
        return group

    def assume_exists(self, missing: ResourceId) -> bool:
        """Return whether a missing resource is in a group that does not exist here, and if so, warn."""
        group = ResourceId(missing.pairs[:2])
        return missing.root is not None and not self.find(group) and self._call.assume_exists(missing)

    def check_write(self, target: ResourceId) -> None:
        """Raise ApiError if the engine would reject a PUT before it calls the type's handler."""
        self._add_scope(target)
        self._call.engine.check(self._call.to(target, "PUT"))

    def policy_denial(self, target: ResourceId, api_version: str, body: Document) -> Document | None:
        """Return the error with which a policy would deny a PUT. Other errors are left to the PUT itself."""
        try:
            self._call.engine.check_policy(self._call.to(target, "PUT", body, api_version))
        except ApiError as error:
            if error.code == enforcement.DENIAL_CODE:
                return error.document
        return None

    def get(self, target: ResourceId, api_version: str) -> Document:
        return self._send(self._call.to(target, api_version=api_version)).result()

    def put(self, target: ResourceId, api_version: str, body: Document) -> tuple[int, Document]:
        """Create or update a resource, and wait until it is provisioned. Return the status and the resource.

        Raises:
            ApiError: The request or the provisioning fails. The message has none of the body's secrets.
        """
        self._add_scope(target)
        call = self._call.to(target, "PUT", self._storable(target, body), api_version)
        try:
            response = self._send(call)
            resource = response.result()
            while (state := _state(resource)) not in _FINAL_STATES:
                self.run.check(_POLL_SECONDS)
                resource = self.get(target, api_version)
            if state != "Succeeded":
                cause = resource["properties"].get("statusMessage", "")
                raise ApiError(
                    409, "ResourceDeploymentFailure", f"The provisioning state is {state}. {cause}"
                )
        except ApiError as error:
            if not is_secure(body):
                raise
            message = _scrubbed(str(error), body)
            raise (
                error if message == str(error) else ApiError(error.response.status, error.code, message)
            ) from None
        if target.type.lower().endswith("/roledefinitions"):
            self._roles = {}
        if self.is_recorded(target) and NO_EFFECT_HEADER not in response.headers:
            self._warn_recorded(target)
        if fields := response.headers.get(NO_EFFECT_HEADER):
            self.warn(
                "FieldOnlyRecorded", target, f"These fields are recorded, but have no effect: {fields}."
            )
        return response.status, with_marks(resource, body)

    def post(self, target: ResourceId, action: str, api_version: str, body: Document | None) -> Any:
        return self._send(self._call.to(target.child(action), "POST", reveal(body), api_version)).result()

    def require_action(self, target: ResourceId, action: str) -> None:
        """Raise ApiError unless the caller may use an action."""
        self._call.to(target).permissions.require(f"{target.type}/{action}/action", target)

    def change_documents(self, change: Callable[[], None]) -> None:
        """Write to the document store under the same conditions as a request."""

        def run() -> Response:
            with self.run.request():
                change()
            return Response(HTTPStatus.OK, {})

        self._retry(partial(self._guard, self._call.to(self._call.id, "PUT").request, run)).result()

    def secret(self, vault_id: str, name: str, version: str, place: str) -> str:
        """Return the value of a Key Vault reference."""
        body = {"vaultId": vault_id, "secretName": name, "secretVersion": version}
        request = replace(
            self._call.to(self._call.id, "POST", body).request, target="/_mhsm/deploymentSecret"
        )
        try:
            return str(self._retry(partial(self._first_pool.forward, request)).result()["value"])
        except ApiError as error:
            message = f"the secret of the Key Vault reference cannot be read ({error.code}): {error}"
            raise TemplateError(message, place, "KeyVaultParameterReferenceSecretRetrieveFailed") from None

    def check_references(self, written: list[str]) -> None:
        """See :meth:`AppReferences.check_deployed`."""

        def send(request: Request) -> Response:
            self.run.check()
            return self._retry(partial(self._first_pool.forward, request))

        self._references.check_deployed(self._call, written, send, self.warn)

    def _add_scope(self, target: ResourceId) -> None:
        self.run.scopes.add(ResourceId(target.pairs[: 2 if target.group else 1]).key)

    def _storable(self, target: ResourceId, body: Document) -> Document:
        """Remove the secrets from fields that have no effect, and that every reader of the resource sees."""
        hidden = {
            name: _hidden(item) for name, item in body.items() if self.masks(target, name) and is_secure(item)
        }
        if hidden:
            message = f"The secure values in {', '.join(redact(list(hidden)))} are shown as '{REDACTED}'."
            self.warn("SecureValueNotStored", target, message)
        storable: Document = reveal(body | hidden)
        return storable

    def _warn_recorded(self, target: ResourceId) -> None:
        if target.type.lower() == SCRIPT_TYPE:
            self.warn(
                "DeploymentScriptNotRun",
                target,
                "The script was recorded but not run. Its outputs are placeholders.",
            )
        elif target.type.lower() == _CONNECTOR_TYPE:
            message = "It was recorded, but the secrets, settings and grants that Azure adds for it were not."
            self.warn("ServiceConnectorNotRun", target, message)
        else:
            self.warn("ResourceOnlyRecorded", target, f"{target.type} is recorded, but has no effect.")

    def warn(self, code: str, target: ResourceId, message: str) -> None:
        self.warnings.add(code, target, message)

    def _send(self, call: ArmCall) -> Response:
        def dispatch() -> Response:
            with self.run.request():
                return call.engine.dispatch(call)

        response = self._retry(partial(self._guard, call.request, dispatch))
        return replace(response, value=_as_json(response.value))

    def _retry(self, send: Callable[[], Response]) -> Response:
        """Send an idempotent request until the pool is neither throttling nor unavailable."""
        for attempt in range(1, limits.DEPLOYMENT_ATTEMPTS_MAX + 1):
            try:
                with self._connections.reused():
                    response = send()
            except InvalidField as error:
                raise ApiError(400, "BadRequest", error.message) from None
            except ApiError as error:
                if "Retry-After" not in error.response.headers:
                    raise
                response = error.response
            is_transient = response.status in {HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}
            delay = response.headers.get("Retry-After", "")
            if not (is_transient and delay.isdecimal()) or attempt == limits.DEPLOYMENT_ATTEMPTS_MAX:
                break
            self.run.check(min(int(delay), _RETRY_SECONDS_MAX))
        return response


def with_marks(state: Any, body: Any) -> Any:
    """Return a resource in which each value is marked as secure if the request's value at its place was."""
    if isinstance(state, dict) and isinstance(body, dict) and not any(map(is_secure, body)):
        sent = {name.lower(): item for name, item in body.items()}
        return {name: with_marks(item, sent.get(name.lower())) for name, item in state.items()}
    if isinstance(state, list) and isinstance(body, list) and len(state) == len(body):
        return list(map(with_marks, state, body))
    return body if state == REDACTED and is_secure(body) else mark_like(body, state)


def _as_json(value: Any) -> Any:
    """Return what an HTTP client would receive. Providers may use tuples and enums, but templates cannot."""
    return json.loads(json.dumps(value))


def _state(resource: Document) -> Any:
    return (resource.get("properties") or {}).get("provisioningState") or "Succeeded"


def _hidden(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _hidden(item) for name, item in value.items() if not is_secure(name)}
    return list(map(_hidden, value)) if isinstance(value, list) else redact(value)


def _secrets(value: Any) -> Iterator[str]:
    if isinstance(value, dict | list):
        for item in [*value, *value.values()] if isinstance(value, dict) else value:
            yield from _secrets(item)
    elif is_secure(value):
        yield str(reveal(value))


def _scrubbed(message: str, body: Document) -> str:
    """Replace the body's secrets in an error message, also if they are escaped or in another letter case."""
    for secret in sorted(set(_secrets(body)) - {""}, key=len, reverse=True):
        for form in {secret, secret.lower(), secret.upper(), json.dumps(secret)[1:-1], repr(secret)[1:-1]}:
            for quote in ("",) if len(secret) >= _ALWAYS_REPLACED_LENGTH else "'\"":
                message = message.replace(quote + form + quote, quote + REDACTED + quote)
    return message
