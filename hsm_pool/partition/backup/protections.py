"""A running pool's protections, as a full backup records them, and those that another pool lacks.

The settings and their comparison are those of :mod:`.disk_review`. Unlike the files around a disk, a backup
is authenticated, so the settings can be ranked: a pool that is stricter than its backup gets no exception.
"""

from __future__ import annotations

import hashlib
import json
import os
import shlex
import uuid
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from hsm_pool import limits
from hsm_pool.common import durations
from hsm_pool.common.azure import cloud_identity, firewall, firewall_file
from hsm_pool.common.azure.azure_policy import pool_policy
from hsm_pool.common.azure.azure_policy.pool_policy import PoolPolicy, ScopedRules
from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.common.azure.resource_ids import SUBSCRIPTION_KEY
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.errors import InvalidField
from hsm_pool.partition.attestation import admission_policy
from hsm_pool.partition.backup import disk_review, principals
from hsm_pool.partition.backup.disk_review import NONE
from hsm_pool.partition.core.model import AZURE_POLICY, AzurePolicyRecord, PoolRecord
from hsm_pool.partition.core.state import State
from mhsm.record.v1.record_pb2 import BackupOrigin, DomainFileIdentity, Protection
from security_domain import container

FORMAT: Final = 1
SECURITY_VERSION: Final = "minimum security version"
LANDING_ZONE_ASSIGNMENT: Final = "Enforce-GR-KeyVault"
"""Repeated here because a partition cannot import the cloud's catalog."""
_HSM_NAME: Final = "HSM-NAME"
_SUBSCRIPTION: Final = "SUBSCRIPTION-ID"
_UPDATE_HSM: Final = f"mhsm run -- az keyvault update-hsm --hsm-name {_HSM_NAME}"
_NEEDS_CLOUD: Final = "this needs a new pool on one machine, with the development issuer"
_ARGUMENT_LENGTH_MAX: Final = 2000
"""With this limit, 200 policy assignments fit into a part beside the largest key."""
_ASSIGNMENTS: Final = "Azure Policy assignment"

Protections = dict[str, Protection]


def origin(settings: PartitionSettings, state: State, domain_file: bytes) -> BackupOrigin:
    """Describe the pool. This raises no error for a damaged settings file, which must not stop a backup."""
    found = _of_options(settings, state.pool()) | _of_pool_record(state.pool())
    found["network rules"] = _network_rules(settings)
    found["admission policy"] = _admission_policy(settings)
    found |= _assignments(_policy_in_force(settings, state))
    return BackupOrigin(format=FORMAT, protections=found, domain_file=identity_of(domain_file))


def identity_of(domain_file: bytes) -> DomainFileIdentity:
    domain = container.parse(domain_file)
    return DomainFileIdentity(
        digest=hashlib.sha256(domain_file).digest(),
        generation=domain.generation,
        sharing=domain.sharing,
        required=domain.required,
        officers=[officer.thumbprint for officer in domain.officers],
    )


def exceptions(
    backup: BackupOrigin, own: BackupOrigin, settings: PartitionSettings, *, is_same_pool: bool
) -> list[str]:
    """Return a line for each of the backup's protections that this pool lacks, with its remedy."""
    cloud = cloud_identity.load(settings)
    # An assignment can deny the commands of the other remedies, so it is listed after them.
    names = sorted(backup.protections, key=lambda name: (name.startswith(_ASSIGNMENTS), name))
    lacking = {
        name: backup.protections[name]
        for name in names
        if not _covers(own.protections.get(name, Protection()), backup.protections[name])
    }
    current = {name: own.protections.get(name, Protection(value=NONE)).value for name in lacking}
    changes = disk_review.changes({name: each.value for name, each in lacking.items()}, current)
    found = [f"{change}; {_remedy(lacking[name], cloud)}" for name, change in changes.items()]
    return [*_of_officers(backup.domain_file, own.domain_file, is_same_pool=is_same_pool), *found]


def _covers(own: Protection, other: Protection) -> bool:
    if own.level != other.level:
        return own.level > other.level
    return set(own.grants) <= set(other.grants)


def _remedy(protection: Protection, cloud: cloud_identity.CloudIdentity | None) -> str:
    if cloud is None or not protection.cloud_command:
        return protection.remedy
    command = protection.cloud_command.replace(_HSM_NAME, shlex.quote(cloud.hsm_name))
    return _run(command.replace(_SUBSCRIPTION, str(uuid.UUID(cloud.tenant_id))))


def _of_officers(backup: DomainFileIdentity, own: DomainFileIdentity, *, is_same_pool: bool) -> Iterator[str]:
    is_newer = (own.generation, own.sharing) > (backup.generation, backup.sharing)
    lost = {"quorum": str(backup.required), "officers": _officers(backup)}
    new = {"quorum": str(min(own.required, backup.required)), "officers": _officers(own)}
    if is_newer and is_same_pool:  # this pool's own quorum has replaced the backup's officers
        del new["officers"]
    rotation = (
        f"mhsm security-domain rotate-shares --required {backup.required} --output change.json "
        "--officer CERTIFICATES"
    )
    remedy = f"this pool has another security-domain file than the backup's; {_run(rotation)}"
    if is_newer:
        remedy = (
            "this pool's security-domain file is newer than the backup's; unless that change was intended, "
            f"run: {rotation}"
        )
    for change in disk_review.changes(lost, new).values():
        yield f"{change}; {remedy}"


def _officers(file: DomainFileIdentity) -> str:
    return disk_review.listed(file.officers)


def _run(command: str) -> str:
    return f"to correct it, run: {command}"


def _new_pool(options: str) -> str:
    return f"this needs a new pool, created {options}"


def _restart(options: str) -> str:
    return _run(f"mhsm down && mhsm up {options}")


def _argument(text: str, placeholder: str) -> str:
    return shlex.quote(text) if len(text) <= _ARGUMENT_LENGTH_MAX else placeholder


def _repeated(option: str, values: Iterable[str]) -> str:
    return " ".join(f"{option} {shlex.quote(value)}" for value in values)


def _of_options(settings: PartitionSettings, pool: PoolRecord) -> Protections:
    settings = _in_force(settings, pool)
    values = disk_review.access_settings(settings, with_paths=False)

    def unless_off(name: str, remedy: str, off: str = NONE) -> Protection:
        """A setting that admits something, which is strictest if it is off."""
        return Protection(grants=[] if values[name] == off else [values[name]], remedy=remedy)

    administrators = [each for each in settings.initial_administrators if each != "client/administrator"]
    authorities = [each.issuer for each in settings.added_authorities]
    key_limits = (settings.keys_max, settings.versions_per_key_max)
    has_key_limits = key_limits != (limits.KEYS_MAX, limits.VERSIONS_PER_KEY_MAX)
    found = {
        "attended": Protection(level=int(settings.sealing == "none"), remedy=_new_pool("with --attended")),
        "token issuer": unless_off("token issuer", _new_pool(f"with --token-issuer {_issuer(settings)}")),
        "initial administrators": Protection(
            grants=administrators,
            remedy=_new_pool(f"with {_repeated('--administrator', administrators) or 'no --administrator'}"),
        ),
        "attestation authorities": Protection(
            grants=authorities,
            remedy=_restart("--attestation-authority FILE")
            if authorities
            else _new_pool("without --attestation-authority"),
        ),
        "external key manager": unless_off(
            "external key manager",
            _restart(f"--external-key-manager {shlex.quote(values['external key manager'])}"),
        ),
        "firmware repository": unless_off("firmware repository", _new_pool("without --firmware-repository")),
        "on an audit failure": Protection(
            level=int(settings.audit_failure == "stop"), remedy=_restart("--audit-failure stop")
        ),
        "purge protection": Protection(
            level=int(settings.purge_protection),
            remedy=_new_pool("with --purge-protection"),
            cloud_command=f"{_UPDATE_HSM} --enable-purge-protection true",
        ),
        "retention of deleted keys in days": Protection(
            level=settings.recoverable_days,
            remedy=_new_pool(f"with --recoverable-days {settings.recoverable_days}"),
        ),
        "key limits": Protection(
            level=int(has_key_limits),
            grants=[values["key limits"]],
            remedy=_new_pool(f"with --keys-max {key_limits[0]} --versions-per-key-max {key_limits[1]}"),
        ),
        "strict mode": Protection(
            level=int(settings.strict),
            grants=settings.strict_except if settings.strict else (),
            remedy=_restart(_repeated("--strict-except", settings.strict_except) or "--strict"),
        ),
        "Payment HSM": unless_off("Payment HSM", _restart(_payment_options(settings)), "off"),
        "test controls": unless_off("test controls", _new_pool("without --testing"), "no"),
    }
    for name, value in values.items():
        found[name].value = disk_review.bounded(value)
    return found


def _in_force(settings: PartitionSettings, pool: PoolRecord) -> PartitionSettings:
    """Apply what the store has fixed, and omit what every pool has under another ID or path."""
    built_in = principals.built_in_ids(settings.pool_id)
    firmware = settings.firmware
    if firmware and Path(firmware.root_file).is_relative_to(firmware.repository):  # a development repository
        firmware = None
    marker = Path(settings.data_directory).with_name(cloud_identity.PURGE_PROTECTION_FILE)
    return replace(
        settings,
        initial_administrators=tuple(
            each
            for each in ("client/administrator", *settings.initial_administrators)
            if each not in built_in
        ),
        firmware=firmware,
        purge_protection=pool.purge_protection or os.path.lexists(marker),
        recoverable_days=pool.recoverable_days,
        keys_max=pool.keys_max or limits.KEYS_MAX,
        versions_per_key_max=pool.versions_per_key_max or limits.VERSIONS_PER_KEY_MAX,
        testing=settings.testing and pool.testing,
    )


def _issuer(settings: PartitionSettings) -> str:
    if settings.tokens is None:
        return NONE
    return "development" if settings.has_development_issuer else "FILE"


def _payment_options(settings: PartitionSettings) -> str:
    payment = settings.payment
    if payment is None:
        return "--no-payment"
    port = payment.plain_endpoint.rpartition(":")[2] if payment.plain_endpoint else 0
    return f"--payment-plain-port {port} --payment-pin-failures-max {payment.pin_failures_max}"


def _of_pool_record(pool: PoolRecord) -> Protections:
    offset = durations.format_ms(pool.clock_offset_ms)
    advance = f"mhsm clock advance {offset}"
    through_arm = pool.key_management_through_arm
    return {
        "test clock": Protection(
            value=f"{offset} ahead",
            level=pool.clock_offset_ms,
            remedy="keys that had expired work again; this needs a pool created with --testing, "
            f"in which you run: {advance}",
        ),
        SECURITY_VERSION: Protection(
            value=str(pool.security_version_floor),
            level=pool.security_version_floor,
            remedy="give the pool a --firmware-repository that has an image with this security version "
            "(mhsm help firmware), and run: mhsm-fabric patch VERSION",
        ),
        "key management through Resource Manager": Protection(
            value="on" if through_arm else "off",
            level=int(not through_arm),
            remedy="to correct it, set AllowKeyManagementOperationsThroughARM to false",
            cloud_command=f"mhsm run -- az keyvault setting update --hsm-name {_HSM_NAME} "
            "--name AllowKeyManagementOperationsThroughARM --value false",
        ),
    }


def _network_rules(settings: PartitionSettings) -> Protection:
    rules = firewall_file.in_force(Path(settings.admission_policy_file).with_name(firewall.FILE))
    if rules.networks is None:
        return Protection(value=disk_review.describe_firewall(Firewall()))
    acls = {
        "defaultAction": "Deny",
        "bypass": "AzureServices" if rules.trusted_services else "None",
        "ipRules": [{"value": network} for network in rules.networks],
    }
    return Protection(
        value=disk_review.bounded(disk_review.describe_firewall(rules)),
        level=1,
        # A private endpoint does not count: a new pool has none, and its owner approves each one.
        grants=[*rules.networks, *(["trusted services"] if rules.trusted_services else [])],
        remedy=_NEEDS_CLOUD,
        cloud_command=f"{_UPDATE_HSM} --set properties.networkAcls={_argument(json.dumps(acls), 'RULES')}",
    )


def _admission_policy(settings: PartitionSettings) -> Protection:
    """No policy ranks above another, because a custom one can be weaker than the default."""
    try:
        document = admission_policy.document_in_force(Path(settings.admission_policy_file))
        value = disk_review.describe_admission_policy(document)
    except (OSError, InvalidField):
        document = None
        value = "custom, but unreadable"
    remedy = _run("mhsm down && mhsm up --accept-loss policy/admission-policy.json")
    if document != b"":
        remedy = (
            "to correct it, copy that policy to policy/admission-policy.json in the data directory, and run: "
            "mhsm down && mhsm up"
        )
    return Protection(value=value, grants=[value], remedy=remedy)


def _policy_in_force(settings: PartitionSettings, state: State) -> PoolPolicy:
    """The store receives a new revision of the file only with the next write that it governs."""
    record = state.get(AZURE_POLICY)
    stored = PoolPolicy.decode(record.document) if isinstance(record, AzurePolicyRecord) else PoolPolicy()
    try:
        with Path(settings.admission_policy_file).with_name(pool_policy.FILE).open("rb") as file:
            copy = PoolPolicy.decode(file.read(limits.POOL_POLICY_BYTES_MAX + 1))
    except (OSError, ValueError):
        return stored
    return copy if copy.revision >= stored.revision else stored


def _assignments(policy: PoolPolicy) -> Mapping[str, Protection]:
    found = {}
    for assignment in policy.current:
        if not any(rule.denies for rule in assignment.rules):
            continue
        name = f"{_ASSIGNMENTS} {assignment.rules[0].assignment_name}"
        if assignment.scope != SUBSCRIPTION_KEY:
            name += f" at {assignment.scope.removeprefix(SUBSCRIPTION_KEY)}"
        value = f"enforced, with the rules {disk_review.digest_of_rules(assignment)}"
        found[disk_review.bounded(name)] = Protection(
            value=value, level=1, grants=[value], remedy=_NEEDS_CLOUD, cloud_command=_assign(assignment)
        )
    return found


def _assign(assignment: ScopedRules) -> str:
    first = assignment.rules[0]
    if first.assignment_name == LANDING_ZONE_ASSIGNMENT:
        return "mhsm up --azure-policy landing-zone"
    command = f"mhsm run -- az policy assignment create --name {shlex.quote(first.assignment_name)}"
    if assignment.scope != SUBSCRIPTION_KEY:
        command += f" --scope {_argument(_resource_id(assignment.scope), 'SCOPE')}"
    if assignment.not_scopes:
        excluded = shlex.join(map(_resource_id, assignment.not_scopes))
        command += f" --not-scopes {excluded if len(excluded) <= _ARGUMENT_LENGTH_MAX else 'SCOPES'}"
    if len(assignment.rules) > 1:
        return f"{command} --policy-set-definition INITIATIVE"
    parameters = json.dumps({name: {"value": value} for name, value in first.parameters.items()})
    return f"{command} --policy {first.definition.name} --params {_argument(parameters, 'PARAMETERS')}"


def _resource_id(key: str) -> str:
    return f"/subscriptions/{_SUBSCRIPTION}{key.removeprefix(SUBSCRIPTION_KEY)}"
