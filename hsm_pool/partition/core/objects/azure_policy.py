"""Applies Azure Policy assignments to the commands that create, import, update or rotate an object.

Rules see the version that a command would store, including defaults such as a rotation policy's expiry.
Restores, recoveries, resets and deletions are not checked, nor are the key and secret of a certificate.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import replace
from functools import lru_cache
from typing import Final

from hsm_pool import limits
from hsm_pool.common.azure.azure_policy.model import AssignedRule, ObjectFacts, Target, Violation, evaluate
from hsm_pool.common.azure.azure_policy.pool_policy import PoolPolicy
from hsm_pool.errors import DisallowedByPolicy
from hsm_pool.partition.core.access import resource_scopes
from hsm_pool.partition.core.certificates import certificate_policy
from hsm_pool.partition.core.commands import (
    CertificateReply,
    ChangeCertificate,
    CreateObjectVersion,
    Reply,
    RotateKey,
    SetAzurePolicy,
    StoreCertificate,
    UpdateObjectVersion,
    VersionReply,
)
from hsm_pool.partition.core.model import (
    AZURE_POLICY,
    AzurePolicyRecord,
    ObjectRecord,
    ObjectVersion,
    SecretPayload,
    VaultRecord,
    vault_name,
)
from hsm_pool.partition.core.objects import rotation, vaults
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.core.state import Changes, View
from hsm_pool.partition.core.testing import faults

GovernedCommand = CreateObjectVersion | UpdateObjectVersion | RotateKey | StoreCertificate | ChangeCertificate
_VAULT_TARGETS: Final = {
    ObjectKind.KEY: Target.KEY,
    ObjectKind.SECRET: Target.SECRET,
    ObjectKind.CERTIFICATE: Target.CERTIFICATE,
}
_AUDITED_ASSIGNMENTS_MAX: Final = 10
_decode = lru_cache(maxsize=2)(PoolPolicy.decode)


def store(command: SetAzurePolicy, view: View) -> Changes:
    """Ignore an older revision. The same revision differs if the HSM was recovered into another group."""
    stored, new = view.get(AZURE_POLICY), command.record
    if isinstance(stored, AzurePolicyRecord) and (stored.revision > new.revision or stored == new):
        return {}
    return {AZURE_POLICY: new}


def rules_for(view: View, object_id: ObjectId) -> list[AssignedRule]:
    record = view.get(AZURE_POLICY)
    if not isinstance(record, AzurePolicyRecord):
        return []
    policy = _decode(record.document)
    if not object_id.vault:
        target, key = Target.HSM_KEY, f"{policy.hsm}/keys/{object_id.name.lower()}"
    elif isinstance(vault := view.get(vault_name(object_id.vault)), VaultRecord):
        target, key = _VAULT_TARGETS[object_id.kind], resource_scopes.key_in(vault, f"/vaults/{object_id}")
    else:
        return []
    return _rules_at(view, policy, target, key)


def vault_rules(view: View, key: str) -> list[AssignedRule]:
    """Return the rules for the settings of the vault with this ``ResourceId.key``."""
    record = view.get(AZURE_POLICY)
    if not isinstance(record, AzurePolicyRecord):
        return []
    return _rules_at(view, _decode(record.document), Target.VAULT, key)


def _rules_at(view: View, policy: PoolPolicy, target: Target, key: str) -> list[AssignedRule]:
    # The store of a recovered pool is new, and has no reset id.
    was_reset = policy.reset_id is not None and faults.stored(view).reset_id not in {"", policy.reset_id}
    return [
        rule
        for assignment in (policy.seeded if was_reset else policy.current)
        if assignment.applies_to(key)
        for rule in assignment.rules
        if rule.definition.target is target
    ]


def check(command: GovernedCommand, reply: Reply, view: View, *, exempt: bool) -> list[Violation]:
    """Return a valid command's violations.

    Raises:
        DisallowedByPolicy: The command violates an enforced assignment, and is not exempt.
    """
    assert isinstance(reply, VersionReply | CertificateReply)
    rules = rules_for(view, reply.version.object_id)
    if not rules or (isinstance(command, ChangeCertificate) and command.policy is None):
        return []
    if isinstance(reply, CertificateReply):
        facts = _certificate_facts(view, reply.record, reply.version, command)
    else:
        facts = _key_or_secret_facts(reply.version)
    violations = evaluate(rules, facts, command.time_ms)
    if not (isinstance(command, StoreCertificate) and reply.version.certificate.issued):
        # A pending certificate has no issuer yet, and an update cannot change it.
        violations = [found for found in violations if found.mismatch.field != "issuer.commonName"]
    denials = [found for found in violations if found.rule.denies]
    if denials and not exempt:
        raise denial(reply.version.object_id.kind.noun.title(), reply.version.object_id.name, denials)
    return violations


def exemption_details(violations: Iterable[Violation]) -> dict[str, str | int | float] | None:
    """Return the audit record's properties for the assignments that an exempt command bypassed."""
    bypassed = sorted({found.rule.assignment_id for found in violations if found.rule.denies})
    if not bypassed:
        return None
    return {
        "policyExemptions": len(bypassed),
        "exemptedAssignments": ",".join(bypassed[:_AUDITED_ASSIGNMENTS_MAX]),
    }


def facts_of(
    view: View, record: ObjectRecord, version: ObjectVersion, issuer_common_name: str | None = None
) -> ObjectFacts:
    """Describe a stored version. The caller reads ``issuer_common_name`` from the decrypted certificate."""
    if record.certificate:
        return replace(_certificate_facts(view, record, version), issuer_common_name=issuer_common_name)
    due_ms = rotation.scheduled_ms(record.rotation_policy, version) if record.rotation_policy else None
    return replace(_key_or_secret_facts(version), scheduled_rotation_ms=due_ms)


def _key_or_secret_facts(version: ObjectVersion) -> ObjectFacts:
    times = version.created_ms, version.not_before_ms or None, version.expires_ms or None
    if isinstance(version.payload, SecretPayload):
        return ObjectFacts(
            Target.SECRET, *times, content_type=version.payload.properties.content_type or None
        )
    key = version.key
    return ObjectFacts(
        Target.KEY if version.object_id.vault else Target.HSM_KEY,
        *times,
        key_type=key.key_type.azure_name + ("" if key.software else "-HSM"),
        key_size=key.size_bits or None,
        curve=key.curve.azure_name or None,
    )


def _certificate_facts(
    view: View, record: ObjectRecord, version: ObjectVersion, command: GovernedCommand | None = None
) -> ObjectFacts:
    assert record.certificate
    policy = certificate_policy.parse_json(record.certificate.policy)
    change = command.change if isinstance(command, UpdateObjectVersion) else command
    key = policy.key_props if isinstance(change, ChangeCertificate) else version.certificate
    issuer, actions = policy.issuer.name, policy.lifetime_actions
    if issuer not in {certificate_policy.SELF, certificate_policy.UNKNOWN}:
        stored = vaults.vault(view, version.object_id.vault).issuers.get(issuer.lower())
        issuer = json.loads(stored)["provider"] if stored else issuer
    return ObjectFacts(
        Target.CERTIFICATE,
        version.created_ms,
        # A certificate's policy describes future versions, so the current expiry does not block a change.
        expires_ms=None if isinstance(command, ChangeCertificate) else version.expires_ms or None,
        key_type=key.key_type.azure_name + ("-HSM" if policy.key_props.hsm else ""),
        key_size=key.size_bits,
        curve=key.curve.azure_name or None,
        issuer_name=issuer,
        issuer_common_name=command.issuer_common_name if isinstance(command, StoreCertificate) else None,
        days_before_expiry=min(filter(None, (action.days_before_expiry for action in actions)), default=None),
        lifetime_percentage=max(
            filter(None, (action.lifetime_percentage for action in actions)), default=None
        ),
        validity_months=policy.x509_props.validity_months,
    )


def denial(noun: str, name: str, denials: list[Violation]) -> DisallowedByPolicy:
    reasons = " ".join(map(str, denials)).encode()
    shown = reasons[: limits.POLICY_DENIAL_BYTES_MAX].decode(errors="ignore")
    if len(reasons) > limits.POLICY_DENIAL_BYTES_MAX:
        shown += f"... ({len(denials)} violations in total)"
    return DisallowedByPolicy(
        f"{noun} '{name}' was disallowed by policy. {shown}",
        assignment=denials[0].rule.assignment_id,
        definition=denials[0].rule.definition.id,
    )
