"""Authenticates and routes REST requests, runs them through the pipeline and converts errors to responses.

Each route refers to an entry in the operations table. That entry defines the permissions that the operation
requires, the queue in which its requests wait under load, and its name in the audit log.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import orjson

from hsm_pool.common import fault_exemption
from hsm_pool.common.network.router import NoSuchMethod, NoSuchPath, Router
from hsm_pool.errors import AuditUnavailable, MHSMError, Overloaded, Unauthenticated
from hsm_pool.partition.api import failed_targets
from hsm_pool.partition.api.http.messages import RESET_CONNECTION, HttpRequest, HttpResponse, error_body
from hsm_pool.partition.api.rest import errors, management_actions, vault_errors
from hsm_pool.partition.api.rest.audit_fields import http_fields
from hsm_pool.partition.api.rest.call import OWN_ROUTES, RestCall, Route
from hsm_pool.partition.api.rest.compat.violations import strict_response
from hsm_pool.partition.api.rest.hsm_firewall import HsmFirewall
from hsm_pool.partition.api.rest.resource_documents import AUTHORIZATION
from hsm_pool.partition.api.rest.role_routes import scope_error
from hsm_pool.partition.api.rest.vault_errors import THROTTLED
from hsm_pool.partition.api.rest.vault_hosts import vault_of
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.access import resource_scopes
from hsm_pool.partition.deadline import Deadline, WouldBlock
from hsm_pool.partition.observability.calls import HTTP, CallObserver
from hsm_pool.partition.services.pipeline.bearer_tokens import BearerAuthenticator
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.operations import SHORT_METHODS
from hsm_pool.partition.services.pipeline.pipeline import IncomingRequest, RequestPipeline
from hsm_pool.partition.services.testing.fault_injector import FaultInjector
from hsm_pool.partition.tokens.audiences import service_for

_INLINE: Final = Deadline(math.inf, inline=True)
_INLINE_ALONE: Final = Deadline(math.inf, inline=True, alone=True)
_FIRST_ERROR_STATUS: Final = 400
_CACHED_TARGET_LENGTH: Final = 256
_CACHED_TARGETS_MAX: Final = 1_024


class RestDispatcher:
    """Handles the REST requests of one partition. Thread-safe.

    ``routes``, ``firewall`` and ``location`` are the Managed HSM's. ``faults`` is None unless this is a
    testing pool.
    """

    def __init__(
        self,
        pipeline: RequestPipeline,
        observer: CallObserver,
        authenticator: BearerAuthenticator,
        challenge: Callable[[str], str],
        routes: Sequence[Route],
        vault_routes: Sequence[Route] = (),
        faults: FaultInjector | None = None,
        firewall: HsmFirewall | None = None,
        location: str = "",
    ) -> None:
        self._pipeline = pipeline
        self._observer = observer
        self._authenticator = authenticator
        self._challenge = challenge
        self._faults = faults
        self._firewall = firewall
        self._hsm_headers = {"x-ms-keyvault-region": location} if location else {}
        self._router, self._vault_router = _router(routes), _router(vault_routes)
        self._route_cache: dict[tuple[str, str, bool, bool], tuple[Route, Mapping[str, str]]] = {}
        """A cache of route lookups for recent request targets."""
        self._audit_batch: list[bytes] = []
        """Audit records of the requests handled inline since the last :meth:`flush_audit`."""

    def handle(self, request: HttpRequest, *, inline: bool = False, alone: bool = False) -> HttpResponse:
        """Handle a request as :meth:`Application.handle` describes.

        Inline calls must all use the same thread, and their responses must not be sent before
        :meth:`flush_audit`.

        Raises:
            WouldBlock: ``inline`` is set and the request would block. It has had no effect yet.
        """
        method, authorization = "", request.headers.get("authorization")
        host = request.headers.get("host", "")
        vault = vault_of(host)
        # Send the challenge before examining the path or body, so that any request can discover the issuer.
        if authorization is None:
            return self._error_response(
                request, Unauthenticated("the request must have a bearer token in the Authorization header")
            )
        if inline:
            deadline = _INLINE_ALONE if alone else _INLINE
        else:
            deadline = Deadline(math.inf, is_caller_waiting=request.is_caller_waiting)
        observed = None
        try:
            caller = self._authenticator.identify(
                authorization, deadline, service_for(vault), request.last_token
            )
            try:
                route, names = self._find(request, in_vault=bool(vault))
            except NoSuchPath:
                return _no_route(request, vault)
            except NoSuchMethod as error:
                allow = ", ".join(error.allowed)
                return _plain_error(
                    405, "MethodNotAllowed", "the HTTP method is not allowed for this path", Allow=allow
                )
            if route.operation not in SHORT_METHODS:
                deadline.may_block()
            method = route.operation
            observed = self._observer.begin(method, request.headers.items, HTTP)

            def run(call: Call) -> HttpResponse:
                if self._faults and call.record.http.user_agent != fault_exemption.USER_AGENT:
                    self._faults.inject(call, partial(_resource_of, request, vault, names))
                value, status, headers = route.handle(RestCall(request, call, names, route.path))
                if not vault and status < _FIRST_ERROR_STATUS:
                    headers = {**self._hsm_headers, **headers} if headers else self._hsm_headers
                response = _json_response(value, status, headers, call.record.correlation_id)
                return _fault_response(call.record) or response

            incoming = IncomingRequest(caller, method, request.address, deadline, vault)
            incoming.http = http_fields(host, request.target, request.headers.get("user-agent", ""))
            if route.path.startswith(management_actions.ROUTES):
                incoming.management = management_actions.of(request, route.path)
            if self._firewall:
                incoming.firewall_denial = self._firewall.denial(request, caller)
            target = partial(_target_of, request, incoming, names)
            incoming.record_target = partial(failed_targets.record_target, method, target)
            response = self._pipeline.execute(
                incoming, run, audit_batch=self._audit_batch if inline else None
            )
            self._observer.end(observed)
            return response
        except WouldBlock:
            raise
        except Exception as error:  # noqa: BLE001 - all errors become responses here
            failure = self._pipeline.to_failure(error, method)
            if observed:
                observed.code = failure.error.code
                self._observer.end(observed)
            return self._error_response(request, failure.error, failure.record)

    def reject(self, request: HttpRequest, error: Overloaded) -> HttpResponse:
        return self._error_response(request, error)

    def flush_audit(self) -> HttpResponse | None:
        """Write the inline requests' audit records in one batch. Return an error response if that fails."""
        try:
            self._pipeline.flush(self._audit_batch)
        except AuditUnavailable as error:
            return self._error_response(HttpRequest("", ""), error)
        return None

    def _find(self, request: HttpRequest, *, in_vault: bool) -> tuple[Route, Mapping[str, str]]:
        is_azure_host = request.headers.get("host", "").lower() in management_actions.HOSTS
        cache_key = request.method, request.target, in_vault, is_azure_host
        found = self._route_cache.get(cache_key)
        if found is None:
            router = self._vault_router if in_vault else self._router
            parts = management_actions.routed_parts(request) if is_azure_host else request.parts
            found = router.find(request.method, parts)
            if len(request.target) <= _CACHED_TARGET_LENGTH:
                if len(self._route_cache) >= _CACHED_TARGETS_MAX:
                    self._route_cache.clear()
                self._route_cache[cache_key] = found
        return found

    def _error_response(
        self, request: HttpRequest, failure: MHSMError, record: Operation | None = None
    ) -> HttpResponse:
        if injected := _fault_response(record):
            return injected
        correlation_id = record.correlation_id if record else uuid.uuid4().hex
        operation = record.name if record else ""
        status = errors.status_of(failure, operation=operation)
        headers: dict[str, str] = {}
        if isinstance(failure, Unauthenticated):
            headers["WWW-Authenticate"] = self._challenge(request.headers.get("host", ""))
        if strict := strict_response(failure):
            body = errors.with_null_inner_error(strict[1], request.parts)
            return _json_response(body, strict[0], headers, correlation_id)
        if status in {429, 503}:
            seconds = failure.retry_seconds if isinstance(failure, Overloaded) else 0
            headers["Retry-After"] = str(max(1, math.ceil(seconds)))
        if vault := vault_of(request.headers.get("host", "")):
            parts = request.parts
            resource = "/".join(["", "vaults", vault, *map(str.lower, parts[:1]), *parts[1:2]])
            status, body = vault_errors.error_response(failure, record, resource)
            return _json_response(body, status, headers, correlation_id)
        body = errors.body_of(failure, correlation_id, request.parts, operation)
        return _json_response(body, status, headers, correlation_id)


def _router(routes: Sequence[Route]) -> Router[Route]:
    """Return a router for ``routes``, with an added HEAD route for each GET route that changes no state.

    A HEAD request runs the GET handler, and the HTTP connection omits the response body.
    """
    safe = [route for route in routes if route.method == "GET" and not route.get_changes_state]
    return Router([*routes, *(replace(route, method="HEAD") for route in safe)])


def _no_route(request: HttpRequest, vault: str) -> HttpResponse:
    if not vault and (error := scope_error(request.parts)):
        return _plain_error(400, *error)
    message = "no route matches the request path"
    if vault and request.target.startswith(OWN_ROUTES):
        message += f": the routes under {OWN_ROUTES} are on the Managed HSM's URL, not on a vault's"
    body = errors.with_null_inner_error(error_body("NotFound", message), request.parts)
    return _json_response(body, 404, {}, uuid.uuid4().hex)


def _plain_error(status: int, code: str, message: str, **headers: str) -> HttpResponse:
    return _json_response(error_body(code, message), status, headers, uuid.uuid4().hex)


def _json_response(
    value: Mapping[str, Any] | None, status: int, headers: Mapping[str, str], correlation_id: str
) -> HttpResponse:
    body = b"" if value is None else orjson.dumps(value)
    all_headers = {"x-ms-request-id": correlation_id}
    if headers:
        all_headers.update(headers)
    return HttpResponse(status, all_headers, body)


def _resource_of(request: HttpRequest, vault: str, names: Mapping[str, str]) -> str:
    """Return the path of the object that a request targets, so that injected faults can be matched to it."""
    parts = [part.lower() for part in request.parts[:2]]
    collection = "issuers" if parts == ["certificates", "issuers"] else parts[0].removeprefix("deleted")
    path = f"{collection}/{names.get('name', '')}"
    return f"vaults/{vault}/{path}" if vault else path


def _target_of(request: HttpRequest, incoming: IncomingRequest, names: Mapping[str, str]) -> str:
    """Return the path by which the audit record of a failed request names its target."""
    management = incoming.management
    if incoming.method.endswith(failed_targets.ASSIGNMENT_CHANGES):
        if management:
            return str(management.resource)
        return "/".join(["", *request.parts]).partition(AUTHORIZATION)[0] or "/"
    if management:
        return f"vaults/{resource_scopes.vault_in(management.resource)}"
    return _resource_of(request, incoming.vault, names)


def _fault_response(record: Operation | None) -> HttpResponse | None:
    """Return the response for the fault that was injected into a request.

    Return None if there is no fault, or if it only adds latency or is a denial; the usual response is sent.
    """
    if record is None or (fault := record.fault) is None:
        return None
    if fault.connection_reset:
        return RESET_CONNECTION
    if fault.status in {0, HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
        return None
    if fault.status == HTTPStatus.TOO_MANY_REQUESTS:
        body = error_body("Throttled", THROTTLED)
    else:
        phrase = HTTPStatus(fault.status).phrase
        body = error_body(phrase.replace(" ", ""), f"{phrase} (injected fault {fault.fault_id})")
    headers: dict[str, str] = {}
    if fault.retry_after_seconds:
        headers["Retry-After"] = str(fault.retry_after_seconds)
    return _json_response(body, fault.status, headers, record.correlation_id)
