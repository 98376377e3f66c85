"""Resolves the Key Vault references in environment variables, as App Service does for its app settings."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from hsm_pool.client import tokens
from hsm_pool.client.connection import Connection, GatewayConnection
from hsm_pool.cloud.client import CloudClient, CloudError, sign_in
from hsm_pool.common import azure_hosts

_PREFIX: Final = "@microsoft.keyvault("
_SECRET_URI: Final = re.compile(
    r"https://([a-z0-9-]{1,24})\.vault\.azure\.net(?::443)?"
    r"/secrets/([a-z0-9-]{1,127})(?:/([a-z0-9]{1,64}))?/?",
    re.ASCII | re.IGNORECASE,
)
_SYNTAX: Final = (
    "the reference must have either SecretUri=https://VAULT.vault.azure.net/secrets/NAME[/VERSION] or "
    "VaultName=VAULT;SecretName=NAME[;SecretVersion=VERSION] in its parentheses"
)
_TIMEOUT_SECONDS: Final = 20.0


def resolve(
    variables: Mapping[str, str], read: Callable[[str, str], str], warn: Callable[[str], None]
) -> dict[str, str]:
    """Return ``variables`` with each reference replaced by its secret. A reference that fails is kept.

    Args:
        variables: A program's environment.
        read: Returns the secret at a host and path, or raises CloudError.
        warn: Receives a message for each reference that fails.
    """
    resolved = dict(variables)
    outage: CloudError | None = None
    for name, text in sorted(variables.items()):
        if not text.lstrip().lower().startswith(_PREFIX):
            continue
        try:
            address = _address(text)
            if outage:  # otherwise each reference would wait for its own timeout
                raise outage
            resolved[name] = _check_value(read(*address))
        except (CloudError, ValueError) as error:
            outage = error if isinstance(error, CloudError) and not error.status else outage
            warn(f"{name} keeps its Key Vault reference: {_cause(error)}")
    return resolved


def for_identity(
    variables: Mapping[str, str],
    connection: Connection,
    gateway: GatewayConnection,
    identity: str | None,
    warn: Callable[[str], None],
) -> dict[str, str]:
    """Call :func:`resolve` with the rights of a managed identity. Without one, nothing is resolved."""
    if not identity:
        return dict(variables)
    client = CloudClient(gateway, partial(_token, connection, gateway, identity), _TIMEOUT_SECONDS)
    return resolve(
        variables, lambda host, path: client.call("GET", f"{path}?api-version=7.5", host=host)["value"], warn
    )


def _token(connection: Connection, gateway: GatewayConnection, identity: str) -> str:
    try:
        credentials = tokens.identity_credentials(connection, identity)
        if "reference_identity" in credentials:
            if not credentials["reference_identity"]:
                raise CloudError("keyVaultReferenceIdentity must be an identity that is assigned to the app")
            credentials = tokens.identity_credentials(connection, credentials["reference_identity"])
    except (tokens.NoIssuer, tokens.UnknownIdentity) as error:
        raise CloudError(str(error)) from None
    return sign_in(gateway, credentials, azure_hosts.VAULT_DOMAIN)


def _address(reference: str) -> tuple[str, str]:
    """Return the host and path of a reference. The host is always one that the gateway routes to the pool."""
    text = reference.strip()[len(_PREFIX) :]
    pairs = [part.partition("=") for part in text.removesuffix(")").split(";") if part.strip()]
    fields = {name.strip().lower(): value.strip() for name, _, value in pairs}
    uri = ""
    if set(fields) == {"secreturi"}:
        uri = fields["secreturi"]
    elif set(fields) - {"secretversion"} == {"vaultname", "secretname"} and "/" not in text:
        path = f"{fields['secretname']}/{fields.get('secretversion', '')}"
        uri = f"{azure_hosts.vault_url(fields['vaultname'])}/secrets/{path}"
    match = _SECRET_URI.fullmatch(uri)
    if not (match and text.endswith(")") and len(fields) == len(pairs)):
        raise ValueError(_SYNTAX)
    vault, name, version = match.groups("")
    return f"{vault.lower()}.{azure_hosts.VAULT_DOMAIN}", f"/secrets/{name}/{version}".removesuffix("/")


def _check_value(value: str) -> str:
    try:
        if b"\0" not in os.fsencode(value):
            return value
    except UnicodeError:
        raise ValueError("the secret has a character that the locale's encoding lacks") from None
    raise ValueError("the secret has a NUL character, which an environment variable cannot hold")


def _cause(error: Exception) -> str:
    details = error.error if isinstance(error, CloudError) else {}
    code = (details.get("innererror") or details).get("code")
    message = " ".join(str(error).split())
    return f"{code}: {message}" if code else message
