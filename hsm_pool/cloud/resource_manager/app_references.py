"""Checks that apps can read their Key Vault references, by reading each with the app's identity.

Azure accepts a web app whose reference fails, but rejects such a container app. A deployment's apps are
checked after its last resource, so that the result does not depend on the order of parallel writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import cached_property
from http import HTTPStatus
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.programs import app_settings
from hsm_pool.cloud.resource_manager import app_rules, apps
from hsm_pool.cloud.resource_manager.apps import App, Reference
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import ArmCall, Handler, ResourceType
from hsm_pool.cloud.resource_manager.providers import identities
from hsm_pool.cloud.templates.values import is_secure
from hsm_pool.cloud.tenant.directory import Principal
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure import azure_hosts, compat_rules
from hsm_pool.common.azure.arm_json import field_at
from hsm_pool.common.azure.placeholder_text import contains_placeholder
from hsm_pool.common.azure.resource_ids import ResourceId

_Send = Callable[[Request], Response]
_CAUSES: Final = {
    "ForbiddenByRbac": "the identity {} has no role that can read the secret",
    "ForbiddenByPolicy": "the identity {} has no access policy that can get secrets",
    "SecretNotFound": "the secret does not exist",
    "SecretDisabled": "the secret is disabled",
}
_NEW_IDENTITY: Final = "the system-assigned identity does not exist yet, so it cannot have access"


@dataclass(frozen=True, slots=True)
class _Problem:
    cause: str
    is_certain: bool = True
    """Whether the reference would fail on Azure too."""
    is_assumed: bool = False
    """Whether the vault is assumed to exist on Azure."""


@dataclass(frozen=True, slots=True)
class AppReferences:
    """Reports the references that fail. Thread-safe."""

    documents: DocumentStore
    principals: Principals
    pool: FirstPool

    def check_deployed(
        self, call: ArmCall, written: Iterable[str], send: _Send, warn: Callable[[str, ResourceId, str], None]
    ) -> None:
        """Warn about the apps that are, or contain, the written resources.

        Raises:
            ApiError: Azure would reject a container app, and that rule is enforced.
        """
        probe, errors = _Probe(self.principals, self.pool, call, send), []
        lineages = (ResourceId.parse(text).lineage() for text in written)
        keys = {target.key for lineage in lineages for target in lineage if target.type.lower() in apps.TYPES}
        for app in filter(None, (App.load(self.documents, key) for key in sorted(keys))):
            problems = probe.problems(app)
            for reference, problem in problems:
                result = "cannot be read" if problem.is_certain else "could not be checked"
                message = f"The Key Vault reference in {reference.label} {result}: {problem.cause}."
                warn("KeyVaultReferenceNotResolved", app.id, message)
            try:
                _report(call, app, problems)
            except ApiError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    def add_to(self, kind: ResourceType) -> ResourceType:
        """Return ``kind`` with handlers that check a container app before they write it."""
        if kind.name.lower() not in app_rules.CONTAINER_TYPES:
            return kind
        return kind.wrap_writes(self._write)

    def _write(self, handle: Handler, call: ArmCall) -> Response:
        app = self._requested_app(call)
        kinds = str(field_at(call.request.json(), "identity", "type")).lower()
        is_new = "systemassigned" in kinds and not app.system_identity()
        problems = [
            (reference, _Problem(_NEW_IDENTITY))
            for reference in app.references()
            if is_new and reference.identity.lower() == "system"
        ]
        if not (problems or call.in_deployment):
            problems = _Probe(self.principals, self.pool, call, self.pool.forward).problems(app)
        _report(call, app, problems)
        return handle(call)

    def _requested_app(self, call: ArmCall) -> App:
        """Return an app with the secrets in the request, and the existing identities that it would have."""
        body, stored = call.request.json(), self.documents.get(call.id.key) or {}
        retained = stored if call.request.method == "PATCH" else {}
        users = dict(_object(retained, "identity", "userAssignedIdentities"))
        for text, entry in _object(body, "identity", "userAssignedIdentities").items():
            users.pop(text, None)
            if entry is not None and (identity := self.documents.get(apps.key_of(text))):
                action = f"{identities.TYPE}/assign/action"
                call.permissions.require(action, ResourceId.parse(text), "LinkedAuthorizationFailed")
                users[text] = identity.get("properties") if identity.get("type") == identities.TYPE else None
            elif entry is not None:
                users[text] = {}  # the write rejects it, unless it is assumed to exist
        block = {"userAssignedIdentities": users}
        kinds = field_at(body, "identity", "type") or field_at(retained, "identity", "type")
        if "systemassigned" in str(kinds).lower():
            block["principalId"] = field_at(stored, "identity", "principalId")
        properties = _object(retained, "properties") | _object(body, "properties")
        properties["configuration"] = field_at(body, "properties", "configuration")
        return App(self.documents, {"id": str(call.id), "identity": block, "properties": properties})


class _Probe:
    """The vault requests of one check. The secrets that they return are discarded."""

    def __init__(self, principals: Principals, pool: FirstPool, call: ArmCall, send: _Send) -> None:
        self._principals, self._pool, self._call, self._send = principals, pool, call, send
        self._results: dict[tuple[Principal, str, str, bool], _Problem | None] = {}
        self._outage: _Problem | None = None

    def problems(self, app: App) -> list[tuple[Reference, _Problem]]:
        is_private = app.is_in_virtual_network()
        return [
            (reference, problem)
            for reference in app.references()
            if (problem := self._check(app, reference, is_private))
        ]

    def _check(self, app: App, reference: Reference, is_private: bool) -> _Problem | None:
        if contains_placeholder(reference.text + reference.identity):
            return _Problem("it contains a placeholder", is_certain=False)
        if reference.identity.lower() == "system-environment":
            return _Problem("it uses the identity of the app's environment", is_certain=False)
        if app.has_assumed_identity(reference.identity):
            return _Problem("the pool does not have its identity", is_certain=False)
        try:
            host, path = app_settings.address(reference.text)
            key = app.reader(reference.identity), host, path, is_private
        except ValueError as error:
            return _Problem(str(error))
        if key not in self._results:
            if len(self._results) >= (most := limits.APP_REFERENCES_CHECKED_MAX):
                return _Problem(f"at most {most} references are checked", is_certain=False)
            try:
                self._results[key] = self._outage or self._read(*key)
            except ApiError as error:  # otherwise each reference would wait for its own timeout
                self._outage = _Problem(f"the pool responded with {error.code}", is_certain=False)
                return self._outage
        problem = self._results[key]
        if problem is None or is_secure(reference.text):
            return problem
        return replace(problem, cause=f"{problem.cause} (https://{host}{path})")

    def _read(self, reader: Principal, host: str, path: str, is_private: bool) -> _Problem | None:
        audience = f"https://{azure_hosts.VAULT_DOMAIN}"
        token = self._principals.access_token(reader, audience, private_network=is_private)
        headers = {"authorization": f"Bearer {token.value}", "host": host}
        response = self._send(Request("GET", f"{path}?api-version=7.5", headers))
        if response.status not in {HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
            response.result()
            return None
        code = field_at(response.value, "error", "innererror", "code") or response.error_code
        vault = self._vaults.get(host.partition(".")[0])
        if vault is None and self._call.permissions.caller.is_owner:
            # A URL names no resource group, so another team may have deployed the vault.
            return _Problem("the pool does not have the vault", is_certain=False, is_assumed=True)
        if code in {"ForbiddenByFirewall", "ForbiddenByConnection"}:
            return _network_problem(vault, is_private)
        cause = _CAUSES.get(code, "").format(reader.display_name)
        return _Problem(cause or f"the vault responded with {code}")

    @cached_property
    def _vaults(self) -> dict[str, Document]:
        """The properties of the vaults that the caller can see, by name."""
        listing = self._call.to(self._call.subscription.child("Microsoft.KeyVault/vaults"))
        return {
            vault["name"].lower(): vault["properties"] for vault in self._pool.visible_items(listing.request)
        }


def _network_problem(vault: Document | None, is_private: bool) -> _Problem:
    rules = _object(vault, "networkAcls")
    may_match = rules.get("ipRules") or (is_private and rules.get("virtualNetworkRules"))
    if vault is None or (may_match and str(vault.get("publicNetworkAccess")).lower() != "disabled"):
        return _Problem("the vault's firewall admits only certain addresses or subnets", is_certain=False)
    missing = "has no private endpoint" if is_private else "the app is not in a virtual network"
    return _Problem(f"the vault denies public access, and {missing}")


def _report(call: ArmCall, app: App, problems: list[tuple[Reference, _Problem]]) -> None:
    if assumed := [
        f"{reference.label}: {problem.cause}" for reference, problem in problems if problem.is_assumed
    ]:
        call.report(compat_rules.ASSUMED_RESOURCE, f"wrote the app {app.name}, with {'; '.join(assumed)}")
    causes = [f"{reference.label}: {problem.cause}" for reference, problem in problems if problem.is_certain]
    if causes and app.is_container_app:
        message = "Field 'configuration.secrets' is invalid: Unable to get value using Managed identity."
        call.report(
            compat_rules.CONTAINER_APP_SECRET,
            f"wrote the container app {app.name}, which cannot read {'; '.join(causes)}",
            ApiError(400, "InvalidParameterValueInContainerTemplate", message),
        )


def _object(value: object, *path: str) -> Document:
    return found if isinstance(found := field_at(value, *path), dict) else {}
