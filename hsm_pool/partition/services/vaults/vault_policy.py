"""Applies Azure Policy's rules for vaults to the writes that do not pass through Resource Manager.

The partitions' own management routes deny a violation. The gRPC API only reports it, because seeds and test
fixtures create their vaults with it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from hsm_pool.common.azure import private_link
from hsm_pool.common.azure.azure_policy.model import ResourceFacts, Target, Violation, evaluate
from hsm_pool.partition.core.access import resource_scopes
from hsm_pool.partition.core.model import VaultRecord, vault_name
from hsm_pool.partition.core.objects import azure_policy
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.pipeline.call import Call

_API_VERSION: Final = "2023-07-01"
"""The api-version that the rules see for a gRPC request."""


class VaultPolicy:
    def __init__(self, partition: Partition) -> None:
        self._partition = partition

    def catch_up(self, call: Call) -> None:
        """Commit the assignments that were made while the pool was unavailable."""
        self._partition.serving().update_policy(call.deadline)

    def check(self, call: Call, key: str, facts: ResourceFacts, *, report: bool) -> None:
        """Raise DisallowedByPolicy if a rule denies a request for the vault with this ``ResourceId.key``."""
        self.catch_up(call)
        violations = self._violations(key, facts)
        if denials := [violation for violation in violations if violation.rule.denies]:
            raise azure_policy.denial("Resource", call.record.vault, denials)
        if report:
            for violation in violations:
                self._partition.on_violation(call.record, violation)

    def report(self, call: Call, name: str) -> None:
        """Record a finding for each denying rule that a stored vault violates."""
        vault = self._partition.serving().replica.snapshot.state.get(vault_name(name))
        if isinstance(vault, VaultRecord):
            facts = ResourceFacts(Target.VAULT, _properties(vault), _API_VERSION)
            for violation in self._violations(resource_scopes.key_in(vault), facts):
                self._partition.on_violation(call.record, violation)

    def _violations(self, key: str, facts: ResourceFacts) -> list[Violation]:
        serving = self._partition.serving()
        return evaluate(
            azure_policy.vault_rules(serving.replica.snapshot.state, key), facts, serving.now_ms()
        )


def _properties(vault: VaultRecord) -> Mapping[str, Any]:
    """Return the Resource Manager properties that denying rules read."""
    stored = json.loads(vault.resource or "{}")
    written = stored.get("properties", {})
    access = written.get("publicNetworkAccess") if vault.addresses == () else "Enabled"
    return {
        "enableSoftDelete": written.get("enableSoftDelete", True),
        "enablePurgeProtection": vault.purge_protection,
        "enableRbacAuthorization": vault.role_based,
        "publicNetworkAccess": access,
        "networkAcls": {
            "defaultAction": "Allow" if vault.addresses is None else "Deny",
            "ipRules": [{"value": network} for network in vault.addresses or ()],
        },
        "privateEndpointConnections": list(stored.get(private_link.APPROVED, ())),
    }
