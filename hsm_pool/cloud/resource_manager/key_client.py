"""Sends key requests to a vault or Managed HSM as a trusted service, with a resource's identity."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from http import HTTPStatus
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.resource_manager import first_pool
from hsm_pool.cloud.resource_manager.state import Store
from hsm_pool.cloud.routing import balancer
from hsm_pool.cloud.routing.routes import HsmRoute, Routes
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure import azure_hosts
from hsm_pool.errors import InvalidField

_KEY_URL: Final = re.compile(
    r"https://([a-z0-9-]{1,63}\.(?:vault|managedhsm)\.azure\.net)(?::443)?"
    r"/keys/([a-z0-9-]{1,127})(?:/([a-z0-9]{0,64}))?",
    re.IGNORECASE | re.ASCII,
)
_API_VERSION: Final = "7.4"
_CLOCK_READER: Final = "resource-manager-clock"
"""The principal that reads the clock, which needs no role."""


class Cause(StrEnum):
    IDENTITY = "identity"
    VAULT = "vault"
    """The vault or Managed HSM does not exist."""
    DENIED = "denied"
    """Roles, access policies or network rules deny the request."""
    KEY = "key"
    """The key is missing, disabled or outside its validity period."""
    UNSUITABLE = "unsuitable"
    PURGEABLE = "purgeable"


class KeyState(StrEnum):
    """Refines ``Cause.KEY``, for a service that has an error code for each case."""

    MISSING = "missing"
    DISABLED = "disabled"
    EXPIRED = "expired"
    OTHER = "other"


class KeyProblem(Exception):
    """A key definitely cannot be used. An unavailable pool raises ApiError instead."""

    def __init__(self, cause: Cause, message: str, key_state: KeyState = KeyState.OTHER) -> None:
        super().__init__(message)
        self.cause = cause
        self.key_state = key_state


@dataclass(frozen=True, slots=True)
class KeyUrl:
    """A key identifier. An empty version means the latest one."""

    host: str
    name: str
    version: str = ""

    @classmethod
    def parse(cls, text: str, field: str = "") -> KeyUrl:
        """Parse a key identifier. Raise InvalidField unless it names a key on a simulated host."""
        if match := _KEY_URL.fullmatch(text):
            return cls(match[1].lower(), match[2], match[3] or "")
        hosts = f"NAME.{azure_hosts.VAULT_DOMAIN} or NAME.{azure_hosts.HSM_DOMAIN}"
        raise InvalidField(
            f"{field} must name a key as https://HOST/keys/KEY[/VERSION], at {hosts}", field=field
        )

    def __str__(self) -> str:
        return f"https://{self.host}/keys/{self.name}/{self.version}".rstrip("/")


@dataclass(frozen=True, slots=True)
class KeyClient:
    """Connects only to the pool's own ports on the loopback address. Thread-safe.

    Attributes:
        ca_file: The certificate of the CA that signs the pools' certificates for Azure's host names.
        testing: Whether the first pool's clock can be advanced.
    """

    principals: Principals
    pool: first_pool.FirstPool
    store: Store
    read_routes: Callable[[], Routes]
    ca_file: str
    testing: bool

    def now_ms(self) -> int:
        """Return the time on the first pool's clock, or raise ApiError if the pool is unavailable."""
        real_ms = time.time_ns() // 1_000_000
        if not self.testing:
            return real_ms
        reader = self.principals.named(_CLOCK_READER)
        token = self.principals.access_token(reader, f"https://{azure_hosts.RESOURCE_MANAGER}/")
        request = Request("GET", "/_mhsm/reset", {"authorization": f"Bearer {token.value}"})
        send = self._sender(f"{self.read_routes().first_pool.name.lower()}.{azure_hosts.HSM_DOMAIN}")
        return real_ms + int(send(request).result().get("clock_offset_ms", 0))

    def call(self, principal_id: str, host: str, target: str, body: Document | None = None) -> Document:
        """Send a GET request, or a POST request with a body, and return the response's body.

        Raises:
            KeyProblem: The request is rejected.
            ApiError: The pool is unavailable or throttles the request.
        """
        principal = self.principals.directory.by_object_id(principal_id)
        if principal is None:
            raise KeyProblem(Cause.IDENTITY, "The resource does not have the managed identity for the key.")
        audience = f"https://{azure_hosts.data_plane_domain(host)}"
        token = self.principals.access_token(principal, audience, trusted_service=True)
        request = Request(
            "POST" if body else "GET",
            f"{target}{'&' if '?' in target else '?'}api-version={_API_VERSION}",
            {"authorization": f"Bearer {token.value}", "content-type": "application/json", "host": host},
            json.dumps(body).encode() if body else b"",
        )
        response = self._sender(host)(request)
        if response.is_success:
            return response.result()
        error = (response.value or {}).get("error", {})
        message = f"{host}: {error.get('message', '')}"
        if cause := _cause(response, error.get("innererror", {}).get("code", "")):
            raise KeyProblem(cause, message, _key_state(error) if cause is Cause.KEY else KeyState.OTHER)
        raise _unavailable(message)

    def _sender(self, host: str) -> Callable[[Request], Response]:
        if azure_hosts.data_plane_domain(host) == azure_hosts.VAULT_DOMAIN:
            return self.pool.forward
        name, routes = host.partition(".")[0], self.read_routes()
        hsm, first = self.store.read().hsms.get(name), routes.first_pool
        if name == first.name.lower() or (hsm is None and first.has_any_name):
            route = routes.hsms[first.name.lower()]
            if not route.regions:
                return self.pool.forward
        elif hsm is None or hsm.deleted_at:
            raise KeyProblem(Cause.VAULT, f"The Managed HSM {name} does not exist.")
        else:
            route = routes.hsms.get(name, HsmRoute("starting"))
            if not route.port or route.instance_id != hsm.instance_id:
                raise _unavailable(f"The Managed HSM {name} is not running.")
        port = balancer.ready_port(route) or route.port
        return partial(first_pool.send, connection=first_pool.LoopbackConnection(host, port, self.ca_file))


def _cause(response: Response, inner_code: str) -> Cause | None:
    match response.status:
        case HTTPStatus.NOT_FOUND:
            return Cause.KEY if response.error_code == "KeyNotFound" else Cause.VAULT
        case HTTPStatus.FORBIDDEN:
            is_denial = response.error_code == "AccessDenied" or inner_code.startswith("ForbiddenBy")
            return Cause.DENIED if is_denial else Cause.KEY
        case HTTPStatus.BAD_REQUEST if response.error_code != "NotActivated":
            return Cause.UNSUITABLE
    return None


def _key_state(error: Document) -> KeyState:
    if error.get("code") == "KeyNotFound":
        return KeyState.MISSING
    # A Managed HSM has no inner error code for a disabled key.
    if error.get("innererror", {}).get("code") == "KeyDisabled" or " is disabled" in error.get("message", ""):
        return KeyState.DISABLED
    return KeyState.OTHER


def _unavailable(message: str) -> ApiError:
    return ApiError(503, "ServiceUnavailable", f"The key cannot be checked. {message}", {"Retry-After": "1"})
