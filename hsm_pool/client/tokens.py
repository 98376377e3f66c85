"""Requests access tokens and attestation tokens from the development token issuer."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any

from hsm_pool.client import principal_names
from hsm_pool.client.connection import Connection, NotAClientDirectory
from hsm_pool.common.azure.administrator_role import PROVISIONAL, RoleState
from hsm_pool.common.azure.development_authority import NAME as DEVELOPMENT_AUTHORITY
from hsm_pool.common.network import http_client
from hsm_pool.common.settings import Identity
from security_domain.encoding import decode_lenient

__all__ = ["development_attestation", "development_authority"]

_TIMEOUT_SECONDS = 20.0
_NOTICE_SECONDS = 3.0
_BYTES_MAX = 32 * 1024 * 1024
"""The largest response holds an app's settings."""


class NoIssuer(Exception):
    """The pool has no built-in token issuer, or the request to it failed."""


class AdministratorDenied(NoIssuer):
    """The issuer rejects the administrator's certificate. A retry does not help."""


class UnknownIdentity(Exception):
    """A name does not select exactly one managed identity."""


def development_token(connection: Connection, name: str, groups: Sequence[str] = ()) -> dict[str, Any]:
    """Request an access token for the principal ``name`` from the pool's built-in token issuer.

    The result has the fields "access_token", "oid", "groups" and "exp".

    Raises:
        NoIssuer: The pool has no built-in issuer, the issuer does not respond, or it rejects the name of the
            principal or of a group.
    """
    issued = _post(connection, "/token", {"name": name, "groups": list(groups)})
    principal_names.record(connection, name)
    return issued


def set_token_lifetime(connection: Connection, seconds: int) -> None:
    """Set the lifetime of new access tokens, at most an hour, at every issuer until it restarts.

    Raises:
        NoIssuer: An issuer has not applied the lifetime. Those before it have.
    """
    for url in _issuer_urls(connection):
        _post(connection, "/token-lifetime", {"seconds": seconds}, only=url)


def principal_credentials(connection: Connection, name: str) -> dict[str, Any]:
    """Request the credentials with which the principal ``name`` can sign in to the simulated Entra ID.

    The result has the fields "client_id", "client_secret", "federated_token" and "selecting_token".

    Raises:
        NoIssuer: There is no cloud process, it does not respond, or it rejects the name.
    """
    issued = _post(connection, "/credentials", {"name": name})
    principal_names.record(connection, name)
    return issued


def identity_credentials(connection: Connection, name: str, *, as_app: bool = False) -> dict[str, Any]:
    """Request the credentials of a managed identity, given its name or resource id, or those of its resource.

    The result has the same fields as that of :func:`principal_credentials`. With ``as_app``, and for an app
    that has only user-assigned identities, it has "app" instead of the tokens. Its secret is then
    valid only at the managed identity endpoint.

    Raises:
        NoIssuer: There is no cloud process, or it does not respond.
        UnknownIdentity: The name matches no managed identity, or several.
    """
    issued = _post(connection, "/identity-credentials", {"name": name, "as_app": as_app})
    if "problem" in issued:
        raise UnknownIdentity(issued["problem"])
    if as_app and "app" not in issued:
        raise UnknownIdentity("this pool was started by a version without --app; restart it")
    return issued


def recorded_types(connection: Connection, since_ms: int) -> list[str]:
    """Return the types without effect that were written since a Unix time, or raise NoIssuer."""
    return list(_post(connection, "/recorded-types", {"since_ms": since_ms}, _NOTICE_SECONDS)["types"])


def may_have_dropped_selector(connection: Connection, since_ms: int, run_id: str, client_id: str) -> bool:
    """Return whether a run may have got the development client instead of a user-assigned identity.

    Raises:
        NoIssuer: There is no cloud process, or it does not respond.
    """
    run = {"since_ms": since_ms, "run_id": run_id, "client_id": client_id}
    return bool(_post(connection, "/dropped-selector", run, _NOTICE_SECONDS)["possible"])


def development_authority(connection: Connection) -> str:
    """Return the name of the pool's built-in attestation authority, for use in key release policies.

    The name is the same for all pools, so a key restored to another pool can still be released.

    Raises:
        NoIssuer: The pool has no development issuer.
    """
    if connection.token_issuer is None:
        raise NoIssuer("this pool has no built-in token issuer or attestation authority")
    return DEVELOPMENT_AUTHORITY


def development_attestation(
    connection: Connection, claims: Mapping[str, Any], keys: Sequence[Mapping[str, Any]]
) -> dict[str, Any]:
    """Request an attestation token that contains the given claims and public keys (JWKs).

    The result has the fields "attestation_token" and "exp".

    Raises:
        NoIssuer: The pool has no issuer, it does not respond, or the request is too large.
    """
    request = {"claims": dict(claims), "keys": [dict(key) for key in keys]}
    return _post(connection, "/attestation/token", request)


def _issuer_urls(connection: Connection) -> list[str]:
    if connection.is_machine_directory:
        raise NotAClientDirectory
    if connection.token_issuer is None:
        raise NoIssuer("this pool has no built-in token issuer or attestation authority")
    return connection.issuer_urls


def _post(
    connection: Connection,
    path: str,
    content: dict[str, Any],
    seconds: float = _TIMEOUT_SECONDS,
    only: str = "",
) -> dict[str, Any]:
    """Send a request to the first issuer that is available, or ``only`` to the one with that URL."""
    urls = [only] if only else _issuer_urls(connection)
    administrator = connection.clients["administrator"]
    ca_file = connection.client_ca_file
    identity = Identity(administrator.certificate_file, administrator.key_file, ca_file)
    problem = "the cloud process did not respond"
    provisional = None
    for url in urls:
        try:
            response = http_client.request(
                "POST",
                url + path,
                json.dumps(content).encode(),
                tls=http_client.tls_context(ca_file, identity),
                timeout_seconds=seconds,
                bytes_max=_BYTES_MAX,
                failover=len(urls) > 1,
            )
            if response.is_success:
                result: dict[str, Any] = response.json()
                if provisional or not _reached_no_partition(result):
                    return result
                provisional = result  # its machine may be isolated; a second such token indicates an outage
                continue
        except (OSError, ValueError):
            continue
        problem = f"the cloud process rejected the request (HTTP {response.status})"
        if response.status == HTTPStatus.FORBIDDEN:
            raise AdministratorDenied(
                f"{problem}: the caller must be client/administrator, with a role that can assign roles"
            )
        if response.status != HTTPStatus.SERVICE_UNAVAILABLE:
            break
        problem += ": no partition is serving, so it cannot check the administrator's role"
    if provisional:
        return provisional
    raise NoIssuer(problem)


def _reached_no_partition(response: Mapping[str, Any]) -> bool:
    """An issuer that cannot check the administrator's role says so in its token."""
    parts = response.get("access_token", "").split(".")
    return len(parts) > 1 and json.loads(decode_lenient(parts[1])).get(PROVISIONAL) == RoleState.UNKNOWN
