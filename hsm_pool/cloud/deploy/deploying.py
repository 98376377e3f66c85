"""Deploys a template as a client of Resource Manager, for ``mhsm deploy`` and seed files."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from hsm_pool.client import real_clock
from hsm_pool.client.cloud_errors import CloudError, OutcomeUnknown
from hsm_pool.cloud.client import CloudClient, Document
from hsm_pool.cloud.deploy.template_files import TemplateFile
from hsm_pool.cloud.resource_manager.deployments.diagnostics import ROUTINE_CODES

DEFAULT_GROUP: Final = "default"
DEFAULT_LOCATION: Final = "westeurope"
DEFAULT_SECONDS: Final = 1_800
QUERY: Final = "?api-version=2023-07-01"
NAME: Final = re.compile(r"[-\w.()]{0,63}[-\w()]", re.ASCII)
GROUP_NAME: Final = re.compile(r"[-\w.()]{0,89}[-\w()]")
NAME_RULE: Final = "letters, digits, hyphens, underscores, parentheses and periods, and not end with a period"
_NOT_IN_NAME: Final = re.compile(r"[^-\w]", re.ASCII)
_FINAL_STATES: Final = ("Succeeded", "Failed", "Canceled")
_POLL_SECONDS_MIN, _POLL_SECONDS_MAX = 0.05, 1.0
_PROGRESS_SECONDS: Final = 1.0
_ERROR_DEPTH_MAX: Final = 20


class DeploymentFailed(CloudError):
    """Resource Manager rejected a deployment, or it ended without success. Its notes give the causes."""

    def __init__(self, name: str, error: Document) -> None:
        super().__init__(f"the deployment {name} failed", HTTPStatus.BAD_REQUEST, error)
        for line in _error_lines(error, 1):
            self.add_note(line)


@dataclass(frozen=True, slots=True)
class Deployment:
    file: TemplateFile
    name: str
    group: str
    """Empty for a deployment at the subscription."""
    location: str
    """The location of a new resource group, or of a deployment at the subscription."""

    def scope(self, client: CloudClient) -> str:
        """Return the URL path of the resource group or subscription."""
        return client.subscription + (f"/resourceGroups/{quote(self.group)}" if self.group else "")

    def path(self, client: CloudClient) -> str:
        return f"{self.scope(client)}/providers/Microsoft.Resources/deployments/{self.name}"


def default_name(file: Path) -> str:
    return _NOT_IN_NAME.sub("-", file.stem)[:64]


def deploy(
    client: CloudClient,
    deployment: Deployment,
    progress: Callable[[str, str], None] | None = None,
    timeout_seconds: float = DEFAULT_SECONDS,
) -> Document:
    """Create the resource group if it is missing, run the deployment, and return it after it has succeeded.

    ``progress`` is called with the id and final state of each resource.

    Raises:
        DeploymentFailed: The template is invalid, the caller lacks a permission, or a resource failed.
        OutcomeUnknown: The time ran out, or the connection failed after the request was sent.
        CloudError: The pool is unreachable. Nothing was deployed.
    """
    is_new_group = _lacks_group(client, deployment)
    file, path, placed = deployment.file, deployment.path(client), {"location": deployment.location}
    properties = {"mode": "Incremental", "template": file.template, "parameters": file.parameters}
    try:
        if is_new_group:
            client.call("PUT", deployment.scope(client) + QUERY, placed)
        state = client.call(
            "PUT", path + QUERY, {"properties": properties} | ({} if deployment.group else placed)
        )
    except CloudError as error:
        if not error.status:
            raise OutcomeUnknown(str(error)) from None
        details = error.error or {"code": str(error.status), "message": str(error)}
        raise DeploymentFailed(deployment.name, details) from None
    try:
        state = _wait(client, path, state, progress, timeout_seconds)
    except CloudError as error:
        raise OutcomeUnknown(f"the deployment {deployment.name} may still be running: {error}") from None
    if (final := state["properties"]["provisioningState"]) != "Succeeded":
        raise DeploymentFailed(deployment.name, state["properties"].get("error") or {"code": final})
    return state


def resource_ids(state: Document) -> list[str]:
    """Return the ids of the resources that a deployment and its nested deployments wrote."""
    return [resource["id"] for resource in state["properties"].get("outputResources") or ()]


def warnings(state: Document) -> list[str]:
    """Return a deployment's diagnostics, except those that every recorded resource has."""
    return [
        f"{item['target'].rpartition('/providers/')[2]}: {item['message']}"
        for item in state["properties"].get("diagnostics") or ()
        if item["code"] not in ROUTINE_CODES
    ]


def _lacks_group(client: CloudClient, deployment: Deployment) -> bool:
    try:
        client.call("GET", deployment.scope(client) + QUERY)
    except CloudError as error:
        if not error.status:
            raise
        # A caller may be allowed to deploy to a group that it cannot read.
        return error.status == HTTPStatus.NOT_FOUND
    return False


def _wait(
    client: CloudClient,
    path: str,
    state: Document,
    progress: Callable[[str, str], None] | None,
    timeout_seconds: float,
) -> Document:
    began = reported_at = real_clock.monotonic()
    reported: set[str] = set()
    while True:
        is_final, now = state["properties"]["provisioningState"] in _FINAL_STATES, real_clock.monotonic()
        if progress and (is_final or now - reported_at >= _PROGRESS_SECONDS):
            reported_at = now
            for resource_id, result in _finished_operations(client, path):
                if resource_id not in reported:
                    reported.add(resource_id)
                    progress(resource_id, result)
        if is_final:
            return state
        if now - began > timeout_seconds:
            raise CloudError(f"it did not finish within {timeout_seconds:g} s")
        time.sleep(min(_POLL_SECONDS_MIN + (now - began) / 20, _POLL_SECONDS_MAX))
        state = client.call("GET", path + QUERY)


def _finished_operations(client: CloudClient, path: str) -> Iterator[tuple[str, str]]:
    with suppress(CloudError):  # reading operations needs a permission of its own
        operations = [operation["properties"] for operation in client.items(f"{path}/operations{QUERY}")]
        for properties in sorted(operations, key=lambda entry: entry.get("timestamp", "")):
            if properties.get("targetResource") and properties["provisioningState"] in _FINAL_STATES:
                yield properties["targetResource"]["id"], properties["provisioningState"]


def _error_lines(error: Any, depth: int) -> Iterator[str]:
    if not isinstance(error, dict) or depth > _ERROR_DEPTH_MAX:
        return
    message, target = " ".join(str(error.get("message", "")).split()), error.get("target") or ""
    name = target.rpartition("/providers/")[2]
    is_named = f"{name.rpartition('/')[2]}'" in message
    place = f" ({name})" if name and not is_named else ""
    yield f"{'  ' * depth}{error.get('code', 'Error')}{place}: {message}".removesuffix(": ")
    for detail in error.get("details") or ():
        yield from _error_lines(detail, depth + 1)
