"""Wraps Azure's routes so that their requests are checked against the compatibility rules.

If a rule is enforced, a request that violates it is rejected before it changes anything. A violation
of any other rule is only recorded, and only if the request succeeds. The checks run inside the request
pipeline, so rejections are audited.

Frequent requests, such as signing and reading a secret, also pass through this module, so the checks for them
are limited to a few cache lookups.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from hsm_pool.common.azure import azure_hosts, compat_rules, microsoft_applications
from hsm_pool.errors import MHSMError, PermissionDenied, RequestError
from hsm_pool.partition.api.rest.call import FIRST_PAGE, OWN_ROUTES, Response, RestCall, Route
from hsm_pool.partition.api.rest.compat import contents, envelope, grants, vault_resources
from hsm_pool.partition.api.rest.compat.in_progress import InProgress
from hsm_pool.partition.api.rest.compat.throttling import Meter
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.core.access import vault_access
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Load
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.services.vaults.vaults import checked_name

_KINDS: Final = {prefix + kind.value: kind for kind in ObjectKind for prefix in ("", "deleted")}
_NOT_OBJECTS: Final = ("/certificates/issuers", "/certificates/contacts")
_BROADER_POLICIES: Final = (
    "GetDeletedSecret",
    "PurgeDeletedKey",
    "PurgeDeletedSecret",
    "PurgeDeletedCertificate",
)
"""The operations that more access policies allow here than on Azure; see ``vault_access.allowed_by``."""


def guard_hsm(services: Services, routes: Iterable[Route]) -> list[Route]:
    return [replace(route, handle=_DataPlaneGuard(services, route).handle) for route in routes]


def guard_vault(services: Services, routes: Iterable[Route]) -> list[Route]:
    return [replace(route, handle=_VaultGuard(services, route).handle) for route in routes]


def guard_resources(services: Services, routes: Iterable[Route]) -> list[Route]:
    return [
        replace(route, handle=_ResourceGuard(services, route).handle)
        if route.operation.rpartition("/")[2] in vault_resources.CHECKS
        else route
        for route in routes
    ]


def guard_management_host(services: Services, routes: Iterable[Route]) -> list[Route]:
    return [
        route
        if route.path.startswith(OWN_ROUTES)
        else replace(route, handle=_ManagementHostGuard(services, route).handle)
        for route in routes
    ]


class _Guard:
    def __init__(self, services: Services, route: Route) -> None:
        self._compatibility = services.compatibility
        self._path, self._handle = route.path, route.handle
        self._operation = route.operation.rpartition("/")[2]
        is_object = not route.path.startswith(_NOT_OBJECTS)
        self._kind = _KINDS.get(route.path.split("/")[1]) if is_object else None

    def _collect(self, request: RestCall, check: Iterator[Violation]) -> tuple[Violation, ...]:
        """Return the violations that a check finds, or raise the error of one that is enforced.

        A violation can reveal stored data, so the caller's permissions are checked before any is reported.
        """
        violations: list[Violation] = []
        with suppress(RequestError):  # the handler rejects a malformed request with its own message
            violations.extend(check)
        if violations:
            key = request.select_object(self._kind) if self._kind and "name" in request.names else None
            self._compatibility.authorize(request.call, key)
            self._enforce(request, violations)
        return tuple(violations)

    def _enforce(self, request: RestCall, found: Sequence[Violation]) -> None:
        for violation in found:
            if violation.status and self._compatibility.enforces(violation.rule):
                self._record(request, (violation,))
                raise violation.error()

    def _record(self, request: RestCall, found: Sequence[Violation]) -> None:
        for violation in found:
            self._compatibility.record(
                violation.rule,
                self._vault(request),
                violation.message,
                request.http.headers.get("user-agent", ""),
            )

    def _vault(self, request: RestCall) -> str:
        return request.call.vault


class _ResourceGuard(_Guard):
    """Checks Resource Manager requests, whose audience and API versions differ from the data plane's."""

    def _vault(self, request: RestCall) -> str:
        return checked_name(request.names["name"])

    def handle(self, request: RestCall) -> Response:
        violations = self._collect(
            request, vault_resources.CHECKS[self._operation](request, self._compatibility)
        )
        response = self._handle(request)
        self._record(request, violations)
        return response


class _ManagementHostGuard(_Guard):
    """Checks the host and the token of a Resource Manager request. The pool's own ports serve both APIs."""

    def handle(self, request: RestCall) -> Response:
        host = request.http.headers.get("host", "")
        violations: list[Violation] = []
        if azure_hosts.data_plane_domain(host) == azure_hosts.HSM_DOMAIN:
            message = "sent a Resource Manager path or scope to the Managed HSM's host"
            violations.append(Violation(compat_rules.MANAGEMENT_HOST, message))
        elif azure_hosts.normalize(host) != azure_hosts.RESOURCE_MANAGER:  # the cloud process checks its own
            violations += envelope.check_management(host, request.call.identity.audience)
        self._enforce(request, violations)
        # Recorded even if the request then fails, because that error would not name this cause.
        self._record(request, violations)
        return self._handle(request)


class _DataPlaneGuard(_Guard):
    def __init__(self, services: Services, route: Route) -> None:
        super().__init__(services, route)
        self._check_contents = contents.CHECKS.get(self._operation)
        self._accepts_more = route.path.startswith("/ekm")  # the Administrator passes, unlike in Azure

    def handle(self, request: RestCall) -> Response:
        violations = self._check_request(request)
        response = self._handle(request)
        if request.call.record.algorithm in contents.CHECKED_ALGORITHMS:
            violations += self._check_algorithm(request)
        for used in self._compatibility.unreplicated(request.call):
            message = f"used {used} within six minutes of its creation"
            violations += (Violation(compat_rules.REGION_LAG, message, status=0),)
        if violations:
            self._record(request, violations)
        return response

    def _check_request(self, request: RestCall) -> tuple[Violation, ...]:
        http = request.http
        violations = envelope.check(
            self._path,
            request.api_version,
            http.headers.get("host", ""),
            request.call.identity.audience,
            http.body != b"" and "json" not in http.headers.get("content-type", "").lower(),
            http.missing_length,
        )
        if violations:
            self._enforce(request, violations)
        if request.call.identity.application_id in microsoft_applications.BY_ID:
            violations += self._collect(
                request, grants.check_caller(request, self._compatibility, self._kind)
            )
        if self._check_contents:
            violations += self._collect(request, self._check_contents(request, self._compatibility))
        if self._accepts_more:
            violations += self._collect(request, self._check_permission(request))
        return violations

    def _check_permission(self, request: RestCall) -> Iterator[Violation]:
        """Yield a violation if Azure would deny the caller. ``_collect`` checks whether the pool does too."""
        target = request.select_object(self._kind) if self._kind else None
        try:
            self._compatibility.authorize(request.call, target, exact=True)
        except PermissionDenied:
            (needed,) = request.call.record.checked.actions
            code = "AccessDenied"
            inner_code = ""
            if request.call.vault:
                code = "Forbidden"
                inner_code = "ForbiddenByRbac"
            vault = self._compatibility.stored_vault(request.call.vault)
            if vault and not vault.role_based:
                needed = f"the permission {vault_access.permission_for(needed, listing=False)}"
                inner_code = "ForbiddenByPolicy"
            message = f"called {request.call.record.name} without {needed}"
            yield Violation(
                compat_rules.DATA_ACTION, message, 403, code, inner_code, error_type=PermissionDenied
            )

    def _check_algorithm(self, request: RestCall) -> tuple[Violation, ...]:
        """Check the algorithm after the operation, so that most request bodies are parsed only once."""
        violations = tuple(contents.check_algorithm(request))
        self._enforce(request, violations)
        return violations


class _VaultGuard(_DataPlaneGuard):
    """Adds the rules that only vaults have: asynchronous operations, throttling and empty list pages."""

    def __init__(self, services: Services, route: Route) -> None:
        super().__init__(services, route)
        self._transitions = self._compatibility.transitions
        self._meter = Meter(self._compatibility, route)
        self._in_progress = InProgress(services, route, self._kind) if self._kind else None
        rule = OPERATIONS[route.operation]
        self._is_write = rule.load is Load.MUTATION
        self._is_list = self._kind is not None and rule.traits.lists
        self._accepts_more = bool(rule.alternatives) or self._operation in _BROADER_POLICIES

    def handle(self, request: RestCall) -> Response:
        violations = self._check_request(request)
        busy = self._in_progress if self._transitions.last_end_ms > 1000 * time.time() else None
        if busy:
            violations += self._collect(request, busy.check(request))
        if self._is_write:
            response, violations = self._write(request, violations)
        else:
            response = self._read_during_transition(request, busy) if busy else self._handle(request)
            # A read has no effect, so it is charged afterwards. It may have been restarted on another thread.
            if exceeded := self._meter.charge(request):
                self._enforce(request, exceeded)
                violations += exceeded
            if request.call.record.algorithm in contents.CHECKED_ALGORITHMS:
                violations += self._check_algorithm(request)
            if self._is_list:
                response = self._with_empty_page(request, response)
        if violations:
            self._record(request, violations)
        return response

    def _write(
        self, request: RestCall, found: tuple[Violation, ...]
    ) -> tuple[Response, tuple[Violation, ...]]:
        with suppress(RequestError):
            exceeded = self._meter.charge(request)
            self._enforce(request, exceeded)
            found += exceeded
        response = self._handle(request)
        if self._in_progress and self._in_progress.starts:
            self._in_progress.start(request, response)
        return response, found

    def _read_during_transition(self, request: RestCall, in_progress: InProgress) -> Response:
        try:
            response = self._handle(request)
        except MHSMError as error:
            in_progress.note_failure(request, error)
            raise
        return in_progress.poll(request, response)

    def _with_empty_page(self, request: RestCall, response: Response) -> Response:
        """Insert an empty page before the first page of a list, if that rule is enforced.

        Azure can return empty pages, so clients must handle them. The empty page's ``nextLink`` points to the
        real first page. A list without items is not changed.
        """
        if request.parameter("$skiptoken") or not self._compatibility.enforces(compat_rules.EMPTY_PAGES):
            return response
        has_items = response.value and response.value["value"]
        return request.page(request.path, [], FIRST_PAGE) if has_items else response
