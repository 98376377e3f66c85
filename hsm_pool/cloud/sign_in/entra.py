"""Simulates Microsoft Entra ID sign-in: the client credentials grant and OpenID discovery.

A request may name any scope, and any tenant in its URL: every tenant is an alias of the pool's tenant.

Sources: RFC 6749, 4.4; RFC 7523; OpenID Connect Discovery.
"""

from __future__ import annotations

import base64
import re
from typing import Final, Protocol
from urllib.parse import parse_qsl, unquote_plus

from hsm_pool.cloud.messages import Request, Response
from hsm_pool.cloud.sign_in import client_authentication
from hsm_pool.cloud.sign_in.oauth_errors import OAuthError
from hsm_pool.cloud.tenant.directory import Principal
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure import azure_hosts

REQUIRED_METADATA: Final = {
    "response_types_supported": ["code", "id_token", "code id_token", "id_token token"],
    "subject_types_supported": ["public"],
    "id_token_signing_alg_values_supported": ["ES256"],
}
"""The fields, other than URLs, that OpenID Connect Discovery requires of every provider."""
_LOGIN: Final = f"https://{azure_hosts.LOGIN}"
ASSERTION_TYPE: Final = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
_NO_USERS: Final = (
    "Interactive sign-in is not simulated. mhsm run has already signed az in, so omit az login, "
    "or use az login --service-principal."
)
_USER_GRANTS: Final = (
    "urn:ietf:params:oauth:grant-type:device_code",
    "device_code",
    "authorization_code",
    "password",
)
_DEFAULT_SCOPE: Final = "/.default"
_TENANT: Final = re.compile(r"[A-Za-z0-9.-]{1,253}")
AUDIENCE: Final = re.compile(r"[!-~]{1,512}")
NO_STORE: Final = {"Cache-Control": "no-store"}


class SignInHooks(Protocol):
    """Extends the authentication of token requests."""

    def select(self, client_id: str, assertion: str) -> Principal | None:
        """Return the principal that an assertion selects, or None to authenticate the client as usual."""

    def record(self, principal: Principal, user_agent: str) -> None:
        """Observe a client that was authenticated as usual."""


class Entra:
    """Serves ``login.microsoftonline.com``. Thread-safe."""

    def __init__(self, principals: Principals, hooks: SignInHooks | None = None) -> None:
        self._principals = principals
        self._hooks = hooks

    def login(self, request: Request) -> Response:
        tenant, *path = [part.lower() for part in request.parts] or [""]
        method = request.method if _TENANT.fullmatch(tenant) else ""
        try:
            match method, "/".join(path):
                case "POST", "oauth2/v2.0/token":
                    return self._token(request, tenant, version_1=False)
                case "POST", "oauth2/token":
                    return self._token(request, tenant, version_1=True)
                case "GET" | "HEAD", "v2.0/.well-known/openid-configuration":
                    return self._configuration(tenant, "/v2.0")
                case "GET" | "HEAD", ".well-known/openid-configuration":
                    return self._configuration(tenant, "")
                case "GET" | "HEAD", "discovery/v2.0/keys" | "discovery/keys":
                    return Response(200, self._principals.key_set())
                case "POST", "oauth2/v2.0/devicecode" | "oauth2/devicecode":
                    return _device_code()
                case "GET" | "HEAD", "oauth2/v2.0/authorize" | "oauth2/authorize":
                    raise OAuthError(400, "unsupported_response_type", 70005, _NO_USERS)
                case "GET" | "HEAD", "discovery/instance":
                    return self._instance()
            raise OAuthError(404, "invalid_request", 900561, "Only the client credentials grant is served.")
        except OAuthError as error:
            return error.response

    def _token(self, request: Request, tenant: str, *, version_1: bool) -> Response:
        form = dict(parse_qsl(request.body.decode("ascii", "replace")))
        if form.get("grant_type") in _USER_GRANTS:
            raise OAuthError(400, "unsupported_grant_type", 70003, _NO_USERS)
        if form.get("grant_type") != "client_credentials":
            raise OAuthError(400, "unsupported_grant_type", 70003, "grant_type must be client_credentials.")
        principal = self._authenticate(request, form)
        if version_1:
            if not AUDIENCE.fullmatch(form.get("resource", "")):
                raise OAuthError(400, "invalid_request", 900144, "The parameter resource is required.")
            return Response(
                200, version_1_token(self._principals, principal, form["resource"], tenant), NO_STORE
            )
        audience = _audience_of(form.get("scope", ""))
        seconds = self._principals.sign_in_seconds
        token = self._principals.access_token(principal, audience, tenant, seconds=seconds)
        lifetimes = dict.fromkeys(("expires_in", "ext_expires_in"), seconds)
        return Response(200, {"token_type": "Bearer", **lifetimes, "access_token": token.value}, NO_STORE)

    def _authenticate(self, request: Request, form: dict[str, str]) -> Principal:
        client_id, secret = _basic_credentials(request) or (form.get("client_id"), form.get("client_secret"))
        if form.get("client_assertion_type") == ASSERTION_TYPE:
            assertion = form.get("client_assertion", "")
            if self._hooks and (selected := self._hooks.select(client_id or "", assertion)):
                return selected
            principal = client_authentication.by_assertion(self._principals, client_id or "", assertion)
        else:
            principal = client_authentication.by_secret(self._principals, client_id or "", secret or "")
        if self._hooks:
            self._hooks.record(principal, request.headers.get("user-agent", ""))
        return principal

    def _configuration(self, tenant: str, version: str) -> Response:
        base, tenant_id = f"{_LOGIN}/{tenant}", self._principals.tenant_id
        return Response(
            200,
            {
                "issuer": f"{_LOGIN}/{tenant_id}/v2.0" if version else azure_hosts.token_issuer(tenant_id),
                "authorization_endpoint": f"{base}/oauth2{version}/authorize",
                "token_endpoint": f"{base}/oauth2{version}/token",
                "device_authorization_endpoint": f"{base}/oauth2{version}/devicecode",
                "end_session_endpoint": f"{base}/oauth2{version}/logout",
                "jwks_uri": f"{base}/discovery{version}/keys",
                **REQUIRED_METADATA,
                "token_endpoint_auth_methods_supported": [
                    "client_secret_post",
                    "client_secret_basic",
                    "private_key_jwt",
                ],
            },
        )

    def _instance(self) -> Response:
        host, tenant_id = azure_hosts.LOGIN, self._principals.tenant_id
        return Response(
            200,
            {
                "tenant_discovery_endpoint": f"{_LOGIN}/{tenant_id}/v2.0/.well-known/openid-configuration",
                "api-version": "1.1",
                "metadata": [{"preferred_network": host, "preferred_cache": host, "aliases": [host]}],
            },
        )


def version_1_token(
    principals: Principals, principal: Principal, audience: str, tenant: str = ""
) -> dict[str, str]:
    """Return a token in the format of the v1.0 endpoint, which the managed identity endpoint also uses."""
    seconds = principals.sign_in_seconds
    token = principals.access_token(principal, audience, tenant, seconds=seconds)
    return {
        "token_type": "Bearer",
        "access_token": token.value,
        "resource": audience,
        "expires_in": str(seconds),
        "expires_on": str(token.expires_at),
        "not_before": str(token.expires_at - seconds),
    }


def _device_code() -> Response:
    """Start a device flow (RFC 8628) whose first poll fails. az prints a traceback for an earlier error."""
    codes = {
        "device_code": "none",
        "user_code": "none",
        "verification_uri": f"{_LOGIN}/common/oauth2/authorize",
    }
    message = "The simulated tenant has no users."
    return Response(200, {**codes, "expires_in": 60, "interval": 1, "message": message}, NO_STORE)


def _audience_of(scope: str) -> str:
    """Return the resource that an OAuth ``scope`` parameter names, without the /.default suffix.

    OpenID scopes, which some libraries add to the parameter, are ignored.
    """
    resources = [item.removesuffix(_DEFAULT_SCOPE) for item in scope.split() if item.endswith(_DEFAULT_SCOPE)]
    if len(resources) != 1 or not AUDIENCE.fullmatch(resources[0]):
        raise OAuthError(400, "invalid_scope", 1002012, "scope must be one resource followed by /.default.")
    return resources[0]


def _basic_credentials(request: Request) -> tuple[str, str] | None:
    """Return the client id and secret of an Authorization header (RFC 6749, 2.3.1), if there is one."""
    scheme, _, encoded = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        client_id, _, secret = base64.b64decode(encoded.strip(), validate=True).decode().partition(":")
    except ValueError:
        return None
    return unquote_plus(client_id), unquote_plus(secret)
