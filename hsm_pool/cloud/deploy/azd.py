"""Substitutes the placeholders in a parameter file of the Azure Developer CLI (azd). It runs no command.

Sources: the Bicep provider and the package cmdsubst of Azure/azure-dev; drone/envsubst.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import string
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.client import tokens
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.connection import Connection
from hsm_pool.cloud.client import CloudClient
from hsm_pool.cloud.deploy.deploying import QUERY, Deployment
from hsm_pool.cloud.deploy.template_files import TemplateFile
from hsm_pool.cloud.templates import values
from hsm_pool.common.azure import azure_hosts
from hsm_pool.common.azure.compat_rules import AZD_VARIABLE
from security_domain.errors import UnreadableFile

_TOKEN: Final = re.compile(r"\$\$|\$\{(?:(\w+)(:?=|:-|(?=\})))?|\}|[^$}]+|\$", re.ASCII)
_VARIABLE: Final = re.compile(r"\$\{(\w+)", re.ASCII)
_PASSWORD: Final = re.compile(r"\$\(\s*secretOrRandomPassword\b([\w\s-]*)\)", re.ASCII)
_SECRET_URL: Final = re.compile(r"akvs://[\w-]+/([\w-]+)/([\w-]+)", re.ASCII)
_SYNTAX: Final = "a variable must have the form ${NAME}, ${NAME=DEFAULT} or ${NAME:-DEFAULT}"
_BOOLEANS: Final = {
    **dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), "true"),
    **dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), "false"),
}
_INTEGER: Final = re.compile(r"[-+]?[0-9]{1,19}")
_JSON_TYPES: Final = ("array", "object", "secureobject")
_CHARACTERS_PER_CLASS: Final = 5

ReadSecret = Callable[[str, str], str]
"""Returns a secret, given its vault and name, or "" if it does not exist."""
Warn = Callable[[str], None]


def warning(file: TemplateFile, option: str) -> str:
    """Return a message that names the parameters whose placeholders will be deployed literally, or ""."""
    names = [name for name, text in _texts(file).items() if _VARIABLE.search(text) or _PASSWORD.search(text)]
    if file.is_azd or not names:
        return ""
    return f"the azd placeholders in {', '.join(names)} are deployed literally unless you use {option}"


def inherited_variables(file: TemplateFile) -> dict[str, str]:
    """Return the environment variables that the parameter files refer to."""
    names = _VARIABLE.findall("".join(_texts(file).values()))
    variables: Mapping[str, str] = os.environ
    if file.variables is not None:
        variables = file.variables
    return {name: variables[name] for name in names if name in variables}


def prepare(deployment: Deployment, connection: Connection, principal: str, warn: Warn) -> Deployment:
    """Return the deployment with its placeholders substituted, if that was requested.

    azd saves a deployment's outputs as variables. That is how a second run finds the vault that has the
    passwords of the first.

    Raises:
        UnreadableFile: A parameter cannot be substituted.
        CloudError: The pool is unreachable.
    """
    if not deployment.file.is_azd:
        return deployment
    client = CloudClient.of_principal(connection, principal)
    shell = inherited_variables(deployment.file)
    context = {
        "AZURE_LOCATION": deployment.location,
        "AZURE_SUBSCRIPTION_ID": client.gateway.subscription_id,
        "AZURE_TENANT_ID": client.gateway.tenant_id,
    }
    if deployment.group:
        context["AZURE_RESOURCE_GROUP"] = deployment.group
    saved = {
        name: text for name, text in _previous_outputs(client, deployment).items() if name not in context
    }
    caller = {
        "AZURE_PRINCIPAL_ID": tokens.development_token(connection, principal)["oid"],
        "AZURE_PRINCIPAL_TYPE": "ServicePrincipal",
    }
    variables = {"AZURE_ENV_NAME": deployment.name} | context | shell | saved | caller
    for name, text in shell.items():
        if variables[name] != text:
            source = "the caller's value" if name in caller else "the previous deployment's output"
            warn(f"the variable {name} is ignored, because azd uses {source}")
    read_secret = partial(_read_secret, client)
    file = substitute(deployment.file, variables, read_secret, warn, partial(_is_strict, connection))
    return replace(deployment, file=file)


def substitute(
    file: TemplateFile,
    variables: Mapping[str, str],
    read_secret: ReadSecret,
    warn: Warn,
    is_strict: Callable[[], bool],
) -> TemplateFile:
    """Return a copy of ``file`` with the values that azd would send, or raise UnreadableFile."""
    given = {name: item for name, item in file.parameters.items() if name not in file.from_json}
    result = TemplateFile(file.template, given)
    for name in sorted(file.from_json):
        kind = file.parameter_type(name)
        # azd parses the text of an array or object only once, after the substitution.
        is_text = isinstance(values.field(file.parameters[name], "value"), str)
        expansion = _Expansion(variables, read_secret, decodes=not (is_text and kind in _JSON_TYPES))
        try:
            item = expansion.apply(file.parameters[name])
            value = values.field(item, "value")
            if kind == "securestring" and (url := _SECRET_URL.fullmatch(str(value))):
                value = read_secret(url[1], url[2])
                if not value:
                    raise ValueError("its akvs:// secret does not exist")
        except ValueError as error:
            raise UnreadableFile(f"the parameter {name}: {error}") from None
        if expansion.unescaped:
            message = (
                f"the parameter {name}: azd would fail, because {expansion.unescaped} is not escaped for JSON"
            )
            if is_strict():
                raise UnreadableFile(
                    f"{message} (compatibility rule {AZD_VARIABLE.name})", AZD_VARIABLE.remedy
                )
            warn(message)
        if value == "" and (expansion.has_unset or kind in {"bool", "int"}):
            continue  # the template's default applies
        if not isinstance(value, str):
            if value is not None or values.field(item, "reference"):
                result.parameters[name] = item
        elif kind == "bool" and value in _BOOLEANS:
            result.add_text(name, _BOOLEANS[value])
        elif kind == "bool" or (kind == "int" and not _INTEGER.fullmatch(value)):
            warn(f"the parameter {name} is not a valid {kind}, so azd uses the template's default")
        else:
            result.add_text(name, value)
    return result


@dataclass(slots=True, repr=False)
class _Expansion:
    """The substitution of one parameter. Its methods raise ValueError."""

    variables: Mapping[str, str]
    read_secret: ReadSecret
    decodes: bool
    """Whether azd inserts the values into a JSON string, which decodes their escapes."""
    unescaped: str = ""
    """Names a variable or secret that is not valid in a JSON string, and was inserted literally."""
    has_unset: bool = False
    length: int = 0

    def apply(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {self.apply(name): self.apply(item) for name, item in value.items()}
        if isinstance(value, list):
            return list(map(self.apply, value))
        return _PASSWORD.sub(self._password, self._expand(value)) if isinstance(value, str) else value

    def _expand(self, text: str) -> str:
        parts: list[str] = []
        unclosed: list[tuple[str, int]] = []  # each variable's name, and where its default starts
        for token in _TOKEN.finditer(text):
            if token[0] == "${":
                raise ValueError(_SYNTAX)
            if token[1]:
                unclosed.append((token[1], len(parts)))
            elif token[0] == "}" and unclosed:
                name, start = unclosed.pop()
                self.has_unset |= name not in self.variables
                if value := self.variables.get(name):
                    parts[start:] = [self._inserted(value, f"the variable {name}")]
            else:
                parts.append("$" if token[0] == "$$" else token[0])
        if unclosed:
            raise ValueError(_SYNTAX)
        return "".join(parts)

    def _password(self, command: re.Match[str]) -> str:
        match command[1].split():
            case [vault, name] if (secret := self.read_secret(vault, name)).strip():
                return self._inserted(secret, f"the secret {name}")
        classes = (string.ascii_lowercase, string.ascii_uppercase, string.digits) * _CHARACTERS_PER_CLASS
        return "".join(map(secrets.choice, secrets.SystemRandom().sample(classes, len(classes))))

    def _inserted(self, value: str, label: str) -> str:
        self.length += len(value)
        if self.length > limits.TEMPLATE_VALUE_CHARACTERS_MAX:
            raise ValueError(f"it must have at most {limits.TEMPLATE_VALUE_CHARACTERS_MAX} characters")
        if not self.decodes:
            return value
        try:
            return str(json.loads(f'"{value}"'))
        except ValueError:
            self.unescaped = label
            return value


def _is_strict(connection: Connection) -> bool:
    from hsm_pool.client.pool import Pool  # slow to import, and rarely needed

    with Pool(connection, "administrator") as pool:
        return AZD_VARIABLE.name in pool.compat_report().strict_rules


def _texts(file: TemplateFile) -> dict[str, str]:
    return {name: json.dumps(file.parameters[name]) for name in sorted(file.from_json)}


def _previous_outputs(client: CloudClient, deployment: Deployment) -> dict[str, str]:
    try:
        outputs = client.call("GET", deployment.path(client) + QUERY)["properties"].get("outputs") or {}
    except CloudError as error:
        if error.status not in {HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN}:
            raise
        return {}
    return {
        name: value if isinstance(value, str) else json.dumps(value)
        for name, output in outputs.items()
        if (value := output.get("value")) is not None and values.REDACTED not in json.dumps(value)
    }


def _read_secret(client: CloudClient, vault: str, name: str) -> str:
    host = f"{vault}.{azure_hosts.VAULT_DOMAIN}"
    try:
        return str(client.call("GET", f"/secrets/{name}?api-version=7.5", host=host)["value"])
    except CloudError as error:
        if error.status == HTTPStatus.NOT_FOUND:
            return ""
        if not error.status:
            raise
        raise ValueError(f"the secret {name} in the vault {vault} cannot be read: {error}") from None
