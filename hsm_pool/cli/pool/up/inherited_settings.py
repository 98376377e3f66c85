"""Combines the options of a recovery with what its source knows, and prepares the officers' review."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any

from hsm_pool.cli.pool.up import pool_settings
from hsm_pool.cli.pool.up.up_options import PaymentOptions
from hsm_pool.common import settings
from hsm_pool.common.process.process_environment import DISABLE_HARDENING
from hsm_pool.data_directory import cloud_settings
from hsm_pool.data_directory.cloud_settings import CloudSettings
from hsm_pool.data_directory.pool_files import MACHINE_FORMAT
from hsm_pool.identity.issuer_key_cache import POOL_FIELD
from hsm_pool.node.cloud import inherited_cloud
from hsm_pool.node.cloud.inherited_cloud import InheritedCloud
from hsm_pool.node.disk_recovery import inheritance, inherited_admission
from hsm_pool.node.disk_recovery.lost_pool import LostPool
from hsm_pool.node.disk_recovery.survey import Findings
from hsm_pool.node.provisioning.layout import ExternalIssuer, NewPool
from hsm_pool.partition.backup import disk_review
from hsm_pool.partition.backup.disk_review import NONE, listed


def new_pool(
    findings: Findings, wanted: NewPool, explicit: Collection[str], cloud_options: Mapping[str, Any] | None
) -> NewPool:
    """``cloud_options`` has the gateway's explicit options, and is None for a pool on three machines."""
    lost = findings.lost
    new = inheritance.new_pool(lost, wanted, explicit) if lost else wanted
    has_gateway = cloud_options is not None and new.tokens == "development"
    gateway = CloudSettings()
    cloud = InheritedCloud()
    warnings = list(findings.warnings)
    if lost:
        if has_gateway:
            gateway, cloud = _cloud(lost, new, cloud_options or {})
        new = replace(new, admission_policy=_admission_policy(lost, new), cloud_files=cloud.files)
        warnings += [*_omissions(lost, new), *_disagreements(lost), *cloud.warnings]
    if measures := os.environ.get(DISABLE_HARDENING):
        warnings.append(f"the new pool was started with disabled hardening: {measures}")
    lost_settings = _lost_settings(lost) if lost else {}
    new_settings = _new_settings(new, pool_settings.wanted_cloud(gateway, cloud_options or {}), cloud)
    if not has_gateway:
        new_settings["gateway"] = NONE
    review = disk_review.serialize(findings.last_active_ms, lost_settings, new_settings, warnings)
    return replace(new, disk_review=review)


def _cloud(lost: LostPool, new: NewPool, options: Mapping[str, Any]) -> tuple[CloudSettings, InheritedCloud]:
    gateway = inheritance.cloud_settings_of(lost)
    if options.get("listen", cloud_settings.LOOPBACK) != cloud_settings.LOOPBACK:
        gateway = replace(gateway, allowed_hosts=())  # such a gateway forwards nothing
    cloud = InheritedCloud()
    if lost.directory:
        cloud = inherited_cloud.read(lost.directory, keeps_tenant=new.pool_id == lost.tenant)
    cloud.files[cloud_settings.FILE] = settings.dump(gateway).encode()
    return gateway, cloud


def _admission_policy(lost: LostPool, new: NewPool) -> bytes:
    policy = inherited_admission.read(lost.directory) if lost.directory else b""
    if policy and inherited_admission.admits_new_partitions(policy, new.pool_id or ""):
        return policy
    return b""


def _omissions(lost: LostPool, new: NewPool) -> Iterator[str]:
    if lost.partition.tokens and new.tokens is None:
        yield "the new pool accepts no tokens; if the issuer's keys were not found, give --token-issuer"
    if lost.directory is None:
        return
    if inherited_admission.read(lost.directory) != new.admission_policy:
        yield "the lost pool's admission policy is invalid, or rejects the installed code"
    has_same_cloud = cloud_settings.FILE in new.cloud_files and new.pool_id == lost.tenant
    if inherited_cloud.has_identities(lost.directory) and not has_same_cloud:
        yield "the identities, resources and policies of the simulated cloud are not inherited"
    if lost.auto_heal is None and not new.auto_heal:
        yield "automatic healing is off, because the source does not show the choice of --auto-heal"
    if lost.pool_file.get("format") == MACHINE_FORMAT:
        yield "the lost machines' addresses are not inherited, nor any DNS name that they shared"


def payment_options(lost: LostPool | None, options: PaymentOptions) -> PaymentOptions:
    payment = lost.partition.payment if lost else None
    if payment is None or options.payment is False:
        return options
    inherited = {
        "payment": True,
        "payment_header_bytes": payment.header_bytes,
        "payment_pin_failures_max": payment.pin_failures_max,
    }
    unset: dict[str, Any] = {
        name: value for name, value in inherited.items() if getattr(options, name) is None
    }
    return replace(options, **unset)


def _disagreements(lost: LostPool) -> list[str]:
    used = disk_review.access_settings(lost.partition)
    return [
        f'{name}: node {other.index} of the source has "{value}", unlike {lost.node}, which was used'
        for other in lost.other_partitions
        for name, value in disk_review.access_settings(other).items()
        if value != used[name] and name != "firmware repository"  # each machine has its own path
    ]


def _lost_settings(lost: LostPool) -> dict[str, str]:
    """A setting is omitted if the source does not show it."""
    known = disk_review.access_settings(lost.partition) | {"tenant": lost.tenant}
    if lost.directory is None:
        return known
    if lost.cloud:
        known |= _gateway_settings(replace(lost.cloud, name=lost.name))
    if lost.pool_file.get("format") == MACHINE_FORMAT or not lost.partition.has_development_issuer:
        known["gateway"] = NONE
    if policy := inherited_cloud.lost_policy(lost.directory):
        known["Azure Policy assignments"] = inherited_cloud.describe_policy(policy)
    source = lost.pool_file.get(POOL_FIELD)
    return known | {
        "network rules": inherited_cloud.describe_firewall(inherited_cloud.lost_firewall(lost.directory)),
        "admission policy": inherited_admission.describe(inherited_admission.read(lost.directory)),
        "remote token keys": _key_source(source.get("url"), source.get("ca_file"))
        if isinstance(source, dict)
        else NONE,
    }


def _new_settings(new: NewPool, gateway: CloudSettings, cloud: InheritedCloud) -> dict[str, str]:
    source = new.tokens.key_source() if isinstance(new.tokens, ExternalIssuer) else None
    return _gateway_settings(gateway) | {
        "tenant": new.pool_id or "a new one",
        "Azure Policy assignments": inherited_cloud.describe_policy(cloud.policy, gateway.hsm_name),
        "network rules": inherited_cloud.describe_firewall(cloud.firewall),
        "admission policy": inherited_admission.describe(new.admission_policy),
        "remote token keys": _key_source(source.url, source.ca_file) if source else NONE,
    }


def _gateway_settings(gateway: CloudSettings) -> dict[str, str]:
    return {
        "name": gateway.name or NONE,
        "gateway": f"on {gateway.listen}" + (", with a gRPC port" if gateway.grpc_port else ""),
        "allowed hosts": listed(gateway.allowed_hosts),
        "webhook hosts": listed(gateway.webhook_hosts),
    }


def _key_source(url: object, ca_file: object) -> str:
    return f"from {url or 'OpenID discovery'}, verified with {ca_file or 'the CAs of the system'}"
