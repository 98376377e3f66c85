"""Adds an app's settings to a program's environment, and resolves Key Vault references as Azure does."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Final

from hsm_pool.client import tokens
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.connection import Connection, GatewayConnection
from hsm_pool.cloud.client import CloudClient, sign_in
from hsm_pool.cloud.programs.environment import OTHER_SIGN_IN
from hsm_pool.common.azure import azure_hosts
from hsm_pool.common.azure.placeholder_text import contains_placeholder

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
_VARIABLE_BYTES_MAX: Final = 128 * 1024 - 1
"""Linux's limit for ``NAME=VALUE``."""
_RESERVED: Final = re.compile(
    r"(?i:(https?|all|no|grpc)_proxy)|SSL_CERT_DIR|PATH|HOME|(LD|DYLD|BASH|CORECLR)_.*|GCONV_PATH|GLIBC_TUNABLES"
    r"|OPENSSL_(CONF|MODULES|ENGINES)|PYTHON(PATH|HOME|USERBASE)|NODE_(OPTIONS|PATH)|(JDK)?_JAVA_OPTIONS"
    r"|CLASSPATH|DOTNET_STARTUP_HOOKS|(PERL5|RUBY)(LIB|OPT)|MHSM_OUTER_(NO_)?PROXY"
)
"""Variables that redirect requests, or choose the code that runs on this machine."""
_OVERRIDABLE: Final = re.compile(r"AZURE_(CLIENT_\w+|(TENANT|SUBSCRIPTION)_ID|(KEYVAULT|MANAGEDHSM)_URL)")
"""The variables of ``mhsm run`` that an app's settings may replace."""

Read = Callable[[str, str], str]
Warn = Callable[[str], None]


@dataclass(frozen=True, slots=True, repr=False)
class AppSettings:
    """An app's environment, as the cloud process sends it to ``mhsm run --app``."""

    app_id: str
    values: dict[str, str] = field(default_factory=dict)
    references: dict[str, str] = field(default_factory=dict)
    readers: dict[str, str] = field(default_factory=dict)
    """For each reference of a container app, the resource id of the identity that reads it."""
    omitted: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def omit(self, name: str, cause: str) -> None:
        self.values.pop(name, None)
        self.omitted.append(name)
        self.warnings.append(f"{name} is not set: {cause}")


def is_reference(text: str) -> bool:
    return text.lstrip().lower().startswith(_PREFIX)


def apply(
    app: AppSettings,
    variables: Mapping[str, str],
    routing: Collection[str],
    reader_for: Callable[[str], Read],
    warn: Warn,
) -> dict[str, str]:
    """Return the environment ``variables`` with an app's settings, and with all references resolved.

    ``routing`` names the variables that direct the program to the pool. ``warn`` receives a message for each
    setting that differs from Azure's, or that fails.
    """
    for warning in app.warnings:
        warn(warning)
    settings = dict.fromkeys(app.omitted, "") | app.values | app.references
    for name, value in list(settings.items()):
        try:
            _check_setting(name, value, routing)
        except ValueError as error:
            warn(f"the setting {name[:100]!r} is ignored: {error}")
            del settings[name]
    inherited = {name: value for name, value in variables.items() if name not in settings}
    references = {name: text for name, text in app.references.items() if name in settings}
    of_site = {name: text for name, text in references.items() if name not in app.readers}
    result = resolve(inherited | of_site, reader_for(app.app_id), warn)
    for identity in sorted(set(app.readers.values())):
        secrets = {name: text for name, text in references.items() if app.readers.get(name) == identity}
        result |= resolve(secrets, reader_for(identity), warn, keep_failed=False)
    return {name: value for name, value in app.values.items() if name in settings} | result


def resolve(
    variables: Mapping[str, str], read: Read, warn: Warn, *, keep_failed: bool = True
) -> dict[str, str]:
    """Return the environment ``variables`` with each reference replaced by its secret.

    ``read`` returns the secret at a host and path, or raises CloudError. ``warn`` is told of each reference
    that fails, or whose secret contains a placeholder. Without ``keep_failed``, a failed variable is removed.
    """
    resolved = dict(variables)
    outage: CloudError | None = None
    for name, text in sorted(variables.items()):
        if not is_reference(text):
            continue
        try:
            host, path = address(text)
            if outage:  # otherwise each reference would wait for its own timeout
                raise outage
            resolved[name] = _check_value(read(host, path))
            if contains_placeholder(resolved[name]):
                warn(f"{name} refers to a secret that contains a placeholder")
        except (CloudError, ValueError) as error:
            outage = error if isinstance(error, CloudError) and not error.status else outage
            warn(
                f"{name} {'keeps its Key Vault reference' if keep_failed else 'is not set'}: {_cause(error)}"
            )
            if not keep_failed:
                del resolved[name]
    return resolved


def readers(connection: Connection, gateway: GatewayConnection) -> Callable[[str], Read]:
    """Return a function that gives the reader of secrets for the name or id of an identity or app."""

    @cache
    def reader_for(identity: str) -> Read:
        client = CloudClient(gateway, partial(_token, connection, gateway, identity), _TIMEOUT_SECONDS)
        return lambda host, path: client.call("GET", f"{path}?api-version=7.5", host=host)["value"]

    return reader_for


def _token(connection: Connection, gateway: GatewayConnection, identity: str, resource: str) -> str:
    try:
        credentials = tokens.identity_credentials(connection, identity)
        if "reference_identity" in credentials:
            if not credentials["reference_identity"]:
                raise CloudError(credentials.get("reference_problem", "keyVaultReferenceIdentity is invalid"))
            credentials = tokens.identity_credentials(connection, credentials["reference_identity"])
    except (tokens.NoIssuer, tokens.UnknownIdentity) as error:
        raise CloudError(str(error)) from None
    return sign_in(gateway, credentials, resource)


def address(reference: str) -> tuple[str, str]:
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


def _check_setting(name: str, value: str, routing: Collection[str]) -> None:
    is_routing = name in routing or OTHER_SIGN_IN.fullmatch(name)
    if _RESERVED.fullmatch(name) or (is_routing and not _OVERRIDABLE.fullmatch(name)):
        raise ValueError("it would change how the program is loaded, or how it reaches the pool")
    if not name or "=" in name:
        raise ValueError("a variable's name must not be empty or contain =")
    if len(os.fsencode(_check_value(f"{name}={value}", "it"))) > _VARIABLE_BYTES_MAX:
        raise ValueError(f"a variable must have at most {_VARIABLE_BYTES_MAX} bytes")


def _check_value(value: str, subject: str = "the secret") -> str:
    try:
        if b"\0" not in os.fsencode(value):
            return value
    except UnicodeError:
        raise ValueError(f"{subject} has a character that the locale's encoding lacks") from None
    raise ValueError(f"{subject} has a NUL character, which an environment variable cannot hold")


def _cause(error: Exception) -> str:
    details = error.error if isinstance(error, CloudError) else {}
    code = (details.get("innererror") or details).get("code")
    message = " ".join(str(error).split())
    return f"{code}: {message}" if code else message
