"""Deploys a seed's templates, and finds what they add to the baseline.

Running a template again is not always without effect: it can add secret versions, call ``newGuid()``, and
remove the access policies that the seed added. A deployment is therefore repeated only if its fingerprint,
which covers the template, the parameters and the current state of the resources, has changed.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import secrets
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.connection import Connection
from hsm_pool.client.pool import Pool
from hsm_pool.cloud.client import CloudClient, Document
from hsm_pool.cloud.deploy import azd, deploying
from hsm_pool.cloud.deploy.deploying import QUERY, Deployment
from hsm_pool.cloud.deploy.template_files import TemplateFile
from hsm_pool.common.azure import azure_hosts
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.azure.secret_properties import PROPERTIES, property_values
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.data_directory import development_client
from hsm_pool.partition.core.access import resource_scopes, roles
from hsm_pool.seed.model import Action, BaselineNames, Change, InvalidSeed, Secret, Seed, Template
from hsm_pool.seed.policies import SeededPolicies
from security_domain.errors import UnreadableFile

_DIRECTORY: Final = "seeded-deployments"
"""Holds the fingerprints and their key. It exists if a seed has ever had a template, policy or issuer."""
_IDS_PER_REQUEST: Final = 100
_POLICY_DENIAL: Final = "was disallowed by policy"
_VAULT_TYPE: Final = "Microsoft.KeyVault/vaults"


class SeededDeployments:
    """The deployments of one seed. They run with the rights of the development client."""

    def __init__(
        self, connection: Connection, templates: Sequence[Template], policies: SeededPolicies
    ) -> None:
        if templates and connection.gateway is None:
            raise InvalidSeed(
                f"{templates[0].where}: a template needs a pool on one machine with the development issuer"
            )
        self.warnings: list[str] = []
        self._connection = connection
        self._policies = policies
        self._directory = Path(connection.data_directory) / _DIRECTORY
        self._changes: list[Change] = []
        self._done: list[tuple[Deployment, Document]] = []
        if connection.gateway:
            self._client = CloudClient.of_principal(connection, development_client.NAME)

    @property
    def outputs(self) -> dict[str, dict[str, Any]]:
        """The output values of each deployment. Those of secure outputs are None."""
        found = {template.name: state["properties"].get("outputs") or {} for template, state in self._done}
        return {name: {key: item.get("value") for key, item in found[name].items()} for name in found}

    def converge(self, seed: Seed) -> tuple[list[Change], Seed]:
        """Run the deployments in order. Return their changes, and what remains of the seed.

        A template often closes its vault to the seed's client. Resource Manager is not subject to a vault's
        firewall, so the seed's secrets for such a vault become one more deployment.
        """
        for template in seed.templates:
            self._policies.converge()
            self._converge(template)
        # A deployment checks its apps' references before the seed has added its own secrets.
        supplied = tuple(
            f"secret does not exist ({azure_hosts.vault_url(entry.vault)}/secrets/{entry.name}).".lower()
            for entry in (item.entry for item in seed.objects if isinstance(item, Secret))
        )
        self.warnings = [text for text in self.warnings if not text.lower().endswith(supplied)]
        for vault in {target.key: target for target in map(ResourceId.parse, self._resource_ids())}.values():
            if vault.type.lower() != _VAULT_TYPE.lower():
                continue
            name = vault.name.lower()
            found = [item for item in seed.objects if isinstance(item, Secret) and item.entry.vault == name]
            if found and _has_firewall(self._get(vault.url_path)):
                self._converge_secrets(_secrets_template(vault, found))
                moved = set(map(id, found))
                seed = replace(seed, objects=tuple(item for item in seed.objects if id(item) not in moved))
        return self._changes, seed

    def _converge_secrets(self, template: Template) -> None:
        try:
            self._converge(template)
        except CloudError as error:
            messages = (detail["message"] for detail in error.error.get("details", ()))
            if not (denial := next((text for text in messages if _POLICY_DENIAL in text), None)):
                raise
            with self._policies.exemption(f"{template.where}: {denial}") as token:
                self._converge(template, CloudClient(self._client.gateway, lambda _: token))

    def _converge(self, template: Template, client: CloudClient | None = None) -> None:
        deployment = template.deployment
        # A template can read, and overwrite, the resources of earlier ones.
        may_skip = all(change.action == "unchanged" for change in self._changes)
        try:
            state = self._get(deployment.path(self._client))
            action: Action = "updated" if state else "created"
            if state and may_skip and self._is_current(deployment, state):
                action = "unchanged"
            else:
                prepared = azd.prepare(
                    deployment, self._connection, development_client.NAME, self.warnings.append
                )
                state = deploying.deploy(client or self._client, prepared)
                self.warnings += deploying.warnings(state)
        except UnreadableFile as error:
            raise InvalidSeed(f"{template.where}: {error}") from None
        except CloudError as error:
            error.args = (f"{template.where}: {error}",)
            raise
        self._changes.append(Change("deployment", deployment.name, action))
        self._done.append((deployment, state))

    def save_fingerprints(self) -> None:
        """Record the deployments as current. Call this after the seed's last change."""
        for deployment, state in self._done:
            write_atomically(self._fingerprint_file(deployment), self._fingerprint(deployment, state))

    def baseline_names(self, administrator: Pool) -> BaselineNames:
        """Return the deployed resources that the pool stores."""
        names, assignments = BaselineNames(), set()
        own_name = self._connection.gateway.hsm_name if self._connection.gateway else ""
        for resource in map(ResourceId.parse, self._resource_ids()):
            if vault := resource_scopes.vault_in(resource):
                names.vaults.append(vault)
            match resource.type.lower().split("/"):
                case ["microsoft.keyvault", "vaults", "keys" | "secrets" as kind]:
                    names.objects.append(f"vaults/{vault}/{kind}/{resource.name}")
                case ["microsoft.keyvault", "managedhsms", "keys"]:
                    if resource.parent.name.lower() == own_name.lower():
                        names.objects.append(f"keys/{resource.name}")
                case ["microsoft.authorization", "roledefinitions"]:
                    names.role_definitions.append(resource.name.lower())
                case ["microsoft.authorization", "roleassignments"]:
                    scope = roles.comparable(resource_scopes.stored_form(resource.parent))
                    assignments.add((scope, resource.name.lower()))
        if assignments:
            for item in administrator.list_role_assignments(""):
                if (roles.comparable(item.scope), item.name) in assignments:
                    names.grants.append((item.principal_id, item.role_definition_id, item.scope))
        return names

    def save_baseline(self, issuers: Sequence[str], *, replace: bool) -> None:
        """Add the deployments, their resources, the policies and ``issuers`` to the cloud's baseline."""
        ids = [*(state["id"] for _, state in self._done), *self._resource_ids(), *self._policies.resource_ids]
        if not (ids or issuers or (replace and self._connection.gateway and self._directory.is_dir())):
            return
        self._directory.mkdir(mode=0o700, exist_ok=True)
        for start in range(0, max(1, len(ids)), _IDS_PER_REQUEST):
            body = {"resources": ids[start : start + _IDS_PER_REQUEST], "replace": replace and not start}
            self._client.call("POST", "/_mhsm/baseline", body)
        if issuers:
            self._client.call("POST", "/_mhsm/baseline", {"resources": [], "issuers": issuers})

    def _resource_ids(self) -> list[str]:
        return [resource_id for _, state in self._done for resource_id in _written_ids(state)]

    def _is_current(self, deployment: Deployment, state: Document) -> bool:
        with suppress(FileNotFoundError):
            return self._fingerprint_file(deployment).read_bytes() == self._fingerprint(deployment, state)
        return False

    def _fingerprint(self, deployment: Deployment, state: Document) -> bytes:
        key_file = self._directory / "key"
        if not key_file.is_file():
            self._directory.mkdir(mode=0o700, exist_ok=True)
            write_atomically(key_file, secrets.token_bytes())
        resources = [self._get(ResourceId.parse(text).url_path) for text in _written_ids(state)]
        content = [deployment.file.template, deployment.file.parameters, state, resources]
        if deployment.file.is_azd:
            content.append(azd.inherited_variables(deployment.file))
        return hmac.digest(key_file.read_bytes(), json.dumps(content, sort_keys=True).encode(), "sha256")

    def _fingerprint_file(self, deployment: Deployment) -> Path:
        return self._directory / hashlib.sha256(deployment.path(self._client).lower().encode()).hexdigest()

    def _get(self, path: str) -> Document:
        return self._client.find(path + QUERY)


def _written_ids(state: Document) -> list[str]:
    """Return the resources that a deployment wrote. An access policy is read as part of its vault."""
    return [
        str(found.parent) if found.type.lower() == f"{_VAULT_TYPE}/accessPolicies".lower() else resource_id
        for resource_id in deploying.resource_ids(state)
        for found in [ResourceId.parse(resource_id)]
    ]


def _has_firewall(vault: Document) -> bool:
    properties = vault.get("properties", {})
    default_action = (properties.get("networkAcls") or {}).get("defaultAction")
    return (
        str(properties.get("publicNetworkAccess")).lower() == "disabled"
        or str(default_action).lower() == "deny"
    )


def _secrets_template(vault: ResourceId, wanted: Sequence[Secret]) -> Template:
    """Return a deployment of a seed's secrets. As parameters, their text is never read as an expression."""
    entries, values = [], {}
    for secret in wanted:
        entry = secret.entry
        if entry.version:
            raise InvalidSeed(
                f"{entry.where}: cannot choose a version: the vault has a firewall, so its secrets are "
                "written through Resource Manager"
            )
        times = {"nbf": entry.not_before, "exp": entry.expires}
        attributes = {"enabled": entry.enabled} | {
            key: int(at.timestamp()) for key, at in times.items() if at
        }
        entries.append(
            {
                "name": entry.name,
                "tags": dict(entry.tags),
                **{name: value or None for name, value in property_values(secret.properties).items()},
                "attributes": attributes,
            }
        )
        values[entry.name] = secret.value
    item = "parameters('entries')[copyIndex()]"
    resource = {
        "type": f"{_VAULT_TYPE}/secrets",
        "apiVersion": "2023-07-01",
        "name": f"[concat('{vault.name}/', {item}.name)]",
        "copy": {"name": "secrets", "count": len(entries)},
        "tags": f"[{item}.tags]",
        "properties": {
            "value": f"[parameters('values')[{item}.name]]",
            **{declared.rest_name: f"[{item}.{declared.name}]" for declared in PROPERTIES},
            "attributes": f"[{item}.attributes]",
        },
    }
    declared = {"entries": {"type": "array"}, "values": {"type": "secureObject"}}
    file = TemplateFile(
        {"contentVersion": "1.0.0.0", "parameters": declared, "resources": [resource]},
        {"entries": {"value": entries}, "values": {"value": values}},
    )
    deployment = Deployment(file, f"seed-{vault.name}", vault.group, deploying.DEFAULT_LOCATION)
    return Template(wanted[0].entry.where, deployment)
