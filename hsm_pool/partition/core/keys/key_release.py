"""Rules for which key versions may be released, and to whom (Azure Key Vault, secure key release).

Exportable keys and secure wrap keys (:mod:`hsm_pool.partition.core.keys.secure_wrap`) must be created with a
release policy. Other keys cannot have one. A version's exportable flag never changes. Its release policy can
be changed until the policy is marked immutable.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Any

from hsm_pool.errors import InvalidField, KeyReleaseRefused, OperationNotPermitted, ReleasePolicyImmutable
from hsm_pool.partition.core.keys import key_use, release_policy, secure_wrap
from hsm_pool.partition.core.keys.release_policy import PolicyNotMet, ReleasePolicy
from hsm_pool.partition.core.model import KeyOperation, KeyReleasePolicy, KeyType, ObjectVersion


def check_new(
    key_type: KeyType,
    operations: Collection[KeyOperation],
    exportable: bool,
    policy: KeyReleasePolicy | None,
) -> None:
    """Validate the exportable flag and release policy of a new version.

    Raises:
        InvalidField: An exportable or secure wrap key has no release policy, another key has one, the policy
            is invalid, or an AKP key is exportable (Azure defines no release format for AKP keys).
    """
    securely = secure_wrap.wraps_securely(operations)
    if policy is None:
        if exportable or securely:
            kind = "an exportable key" if exportable else "a secure wrap key"
            raise InvalidField(f"{kind} must have a release policy", field="release_policy")
        return
    if not exportable and not securely:
        raise InvalidField("a key that is not exportable must not have a release policy", field="exportable")
    if exportable and key_type is KeyType.AKP:
        raise InvalidField("an AKP key cannot be exportable", field="exportable")
    release_policy.parse(policy.data)


def replaced(version: ObjectVersion, policy: KeyReleasePolicy | None) -> KeyReleasePolicy | None:
    """Return the release policy of a version after an update to ``policy``. None keeps the current one.

    Raises:
        InvalidField: The version cannot have a release policy, or the new policy is invalid.
        ReleasePolicyImmutable: The current policy is immutable and differs from the new one.
    """
    old = version.key.release_policy
    if policy is None or policy == old:
        return old
    check_new(version.key.key_type, version.key.key_operations, version.key.exportable, policy)
    if old is not None and old.immutable:
        raise ReleasePolicyImmutable(f"the release policy of {version.object_id.label} is immutable")
    return policy


def check_exportable(version: ObjectVersion) -> KeyReleasePolicy:
    """Check that a key version can be released, and return its release policy.

    As in Azure, a key can be released even before its ``nbf`` time or after its ``exp`` time.

    Raises:
        OperationNotPermitted: The version is not exportable.
        KeyNotUsable: The version is disabled.
    """
    if not version.key.exportable or version.key.release_policy is None:
        raise OperationNotPermitted(
            f"{version.label} is not exportable", operation="RELEASE", version_name=version.resource_name
        )
    key_use.check_enabled(version)
    return version.key.release_policy


def check_target(
    policy: KeyReleasePolicy,
    authority: str,
    claims: Mapping[str, Any],
    resolve_authority: Callable[[str], str] = str,
    *,
    name_claim: bool = False,
) -> None:
    """Check the attested claims of the target environment against a key's release policy.

    ``resolve_authority`` maps an authority name in the policy to the authority that it refers to.
    ``name_claim`` allows the error to name the claim that failed, which is a part of the policy.

    Raises:
        KeyReleaseRefused: The policy does not name the authority, or the claims do not meet it.
    """
    try:
        release_policy.require(_with_authorities(policy, resolve_authority), authority, claims)
    except PolicyNotMet as unmet:
        if name_claim and unmet.claim:
            raise KeyReleaseRefused(f"the claim {json.dumps(unmet.claim)} is missing or differs") from None
        raise KeyReleaseRefused from None


def _with_authorities(policy: KeyReleasePolicy, resolve_authority: Callable[[str], str]) -> ReleasePolicy:
    parsed = release_policy.parse(policy.data)
    return ReleasePolicy(
        tuple(replace(entry, authority=resolve_authority(entry.authority)) for entry in parsed.authorities)
    )
