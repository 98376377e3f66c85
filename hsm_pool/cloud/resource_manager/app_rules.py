"""Finds the settings and secrets of a recorded app that Azure would reject.

Each problem completes a sentence about the app. It may name a setting or secret, but never has its value.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.provider import ArmCall
from hsm_pool.cloud.templates.values import REDACTED, is_secure
from hsm_pool.common.azure import compat_rules
from hsm_pool.common.azure.arm_json import field_at
from hsm_pool.common.azure.placeholder_text import contains_placeholder

CONTAINER_TYPES: Final = ("microsoft.app/containerapps", "microsoft.app/jobs")
_LINUX_SETTING_NAME: Final = re.compile(r"[A-Za-z0-9_.]+")
_SECRET_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,251}[a-z0-9])?")


class Problem(NamedTuple):
    code: str
    """Azure's error code."""
    text: str


def report(call: ArmCall, problems: Iterable[Problem]) -> None:
    """Record one finding for a request's problems, and raise ApiError if the rule is enforced."""
    if found := list(problems):
        message = f"wrote the app {(call.id.root or call.id).name}, in which "
        message += "; ".join(problem.text for problem in found)
        call.report(compat_rules.APP_SETTINGS, message, ApiError(400, found[0].code, ""))


def linux_settings(names: Iterable[str]) -> Iterator[Problem]:
    for name in names:
        if _is_known(name) and not _LINUX_SETTING_NAME.fullmatch(name):
            yield Problem("BadRequest", f"the setting name {_label(name)} is not allowed on Linux")


def container_secrets(properties: Any) -> Iterator[Problem]:
    for secret in items(properties, "configuration", "secrets"):
        name = field_at(secret, "name") or ""
        if _is_known(name) and not _SECRET_NAME.fullmatch(name):
            yield Problem("ContainerAppInvalidSecretName", f"the secret name {_label(name)} is invalid")
        if not (field_at(secret, "value") or field_at(secret, "keyVaultUrl")):
            text = f"the secret {_label(name)} has neither a value nor a keyVaultUrl"
            yield Problem("ContainerAppSecretInvalid", text)


def secret_references(properties: Any) -> Iterator[Problem]:
    names = [field_at(secret, "name") for secret in items(properties, "configuration", "secrets")]
    if not all(map(_is_known, names)):
        return
    defined = set(names)
    for container in containers(properties):
        for variable in items(container, "env"):
            name = field_at(variable, "secretRef")
            if name and _is_known(name) and name not in defined:
                yield Problem(
                    "ContainerAppSecretRefNotFound", f"the secretRef {_label(name)} names no secret"
                )


def containers(properties: Any) -> list[Any]:
    return items(properties, "template", "containers") + items(properties, "template", "initContainers")


def items(value: Any, *path: str) -> list[Any]:
    """Return a nested array. A recorded field of any other type counts as empty."""
    found = field_at(value, *path)
    return found if isinstance(found, list) else []


def _is_known(name: object) -> bool:
    """Return whether a name is the one that Azure would get, and may be shown."""
    return isinstance(name, str) and not (is_secure(name) or name == REDACTED or contains_placeholder(name))


def _label(name: Any) -> str:
    if not _is_known(name):
        return REDACTED
    start, equals, _ = name.partition("=")  # a mistaken NAME=VALUE must not reveal the value
    return repr(start[:100] + equals)
