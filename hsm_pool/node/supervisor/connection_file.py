"""Writes connection.json, from which clients and commands learn a pool's endpoints and processes."""

from __future__ import annotations

import json
import os
from typing import Any

from hsm_pool.client.connection import CONNECTION_FORMAT
from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.process import process_environment
from hsm_pool.common.settings import ISSUER_TENANT, PAYMENT_HOST, PartitionSettings
from hsm_pool.data_directory import development_client
from hsm_pool.data_directory.pool_files import POOL_FORMAT
from hsm_pool.node.provisioning import region_state
from hsm_pool.node.provisioning.grpc_settings import grpc_settings, single_port_settings
from hsm_pool.node.provisioning.machines import ISSUER_URLS, Machines
from hsm_pool.node.supervisor.agent_process import AgentProcess
from hsm_pool.node.supervisor.controller_process import ControllerProcess
from hsm_pool.node.supervisor.pool_processes import PoolProcesses
from hsm_pool.node.supervisor.preparation import PreparedPool


def write(pool: PreparedPool, processes: PoolProcesses) -> bool:
    """Write connection.json and return whether that succeeded.

    A write error is not raised, because a full disk must not stop the pool.
    """
    try:
        content = json.dumps(_content(pool, processes), indent=2) + "\n"
        write_atomically(pool.directory / "connection.json", content.encode())
    except OSError:
        return False
    return True


def is_lost(pool: PreparedPool) -> bool:
    """Return whether connection.json is missing or damaged, so that no command can reach the pool."""
    try:
        json_files.read(pool.directory / "connection.json")
    except OSError:
        return True
    return False


def _content(pool: PreparedPool, processes: PoolProcesses) -> dict[str, Any]:
    directory = pool.directory
    partitions = pool.partitions
    store = partitions[0].store
    entries = _partition_entries(pool, processes)
    grpc = grpc_settings(entries)
    if port := pool.cloud_settings.grpc_port:
        grpc["single_port"] = single_port_settings(port)
    pin = pool.issuer.pin if pool.issuer else None
    return {
        "format": CONNECTION_FORMAT,
        "pool_id": pool.settings["pool_id"],
        "data_directory": str(directory),
        "attended": pool.settings["attended"],
        "client_ca_file": str(directory / "pki" / "client-ca.crt"),
        "clients": {
            name: {
                "certificate_file": str(directory / "clients" / f"{name}.crt"),
                "key_file": str(directory / "clients" / f"{name}.key"),
            }
            for name in _clients(pool)
        },
        "partitions": entries,
        "grpc": grpc,
        "token_issuer": _token_issuer(pool, processes),
        "rest": _rest(pool),
        "gateway": pool.cloud.connection() if pool.cloud else None,
        **_payment(pool),
        "pkcs11": {"pin": pin.reveal().decode()} if pin else None,
        "store": {
            "ca_file": store.identity.ca_file,
            "certificate_file": store.identity.certificate_file,
            "key_file": store.identity.key_file,
            "prefix": store.prefix,
        },
        "fabric_controller": _fabric_controller(pool, processes.controller),
        **({"region_stopped": True} if processes.region_stopped else {}),
        "supervisor": {"process_id": os.getpid(), "host": os.uname().nodename},
        "failures": _failures(pool, processes),
        "users": {"separated": pool.users is not None, "reason": pool.not_separated},
        "disabled_hardening": process_environment.disabled_measures(),
    }


def _partition_entries(pool: PreparedPool, processes: PoolProcesses) -> list[dict[str, Any]]:
    """A partition on another machine has only its endpoints."""
    local = {
        agent.index: _local_fields(agent, settings)
        for agent, settings in zip(processes.agents, pool.partitions, strict=True)
    }
    return [entry | local.get(entry["index"], {}) for entry in pool.endpoints()]


def _local_fields(agent: AgentProcess, settings: PartitionSettings) -> dict[str, Any]:
    report = agent.report
    return {
        "metrics_endpoint": settings.metrics_endpoint,
        "data_directory": str(agent.directory),
        "log_directory": str(agent.directory / "logs"),
        "process_ids": {
            "node_agent": agent.child.process_id,
            "partition": report.process_ids.get("partition"),
            "store_member": report.process_ids.get("store_member"),
        },
        "node_agent_hardening": report.hardening,
        "failures": {"node_agent": agent.child.failures, **report.failures},
        "store_disk_lost": report.store_disk_lost,
    }


def _token_issuer(pool: PreparedPool, processes: PoolProcesses) -> dict[str, Any] | None:
    tokens = pool.partitions[0].tokens
    if tokens is None:
        return None
    issuer = {"issuer": tokens.issuer, "audience": tokens.audience}
    if urls := pool.settings.get(ISSUER_URLS):
        issuer |= {"urls": urls, "local_url": urls[pool.indexes[0]]}
    if processes.cloud_process:
        return {**issuer, "process_id": processes.cloud_process.process_id}
    # An extension uses the issuer of its primary, so it has no process of its own.
    if (pool.directory / region_state.REGION_FILE).exists():
        return issuer
    return None


def _rest(pool: PreparedPool) -> dict[str, str] | None:
    """Return the connection file's ``rest`` object: the URL and credentials for Azure SDK clients."""
    settings = pool.partitions[0]
    if settings.rest is None or settings.tokens is None or pool.issuer is None:
        return None
    return {
        "url": pool.url(settings.rest),
        "ca_file": str(pool.directory / "pki" / "client-ca.crt"),
        "authority": settings.tokens.issuer,
        "tenant_id": ISSUER_TENANT,
        "client_id": development_client.object_id(pool.settings["pool_id"], development_client.NAME),
        "client_secret": pool.issuer.client_secret,
    }


def _payment(pool: PreparedPool) -> dict[str, Any]:
    """Return the connection file's ``payment`` field, which exists only if the Payment HSM is on."""
    found = [settings.payment for settings in pool.partitions if settings.payment]
    if not found:
        return {}
    host = pool.directory / "clients" / PAYMENT_HOST
    payment = {
        "endpoint": found[0].shared_endpoint,
        "ca_file": str(pool.directory / "pki" / "client-ca.crt"),
        "certificate_file": f"{host}.crt",
        "key_file": f"{host}.key",
        "endpoints": [entry.endpoint for entry in found],
        "plain_endpoint": found[0].plain_endpoint,
        "header_bytes": found[0].header_bytes,
    }
    return {"payment": payment}


def _fabric_controller(pool: PreparedPool, controller: ControllerProcess | None) -> dict[str, Any]:
    if controller is None:
        return {"process_id": None}
    directory = pool.directory / "fabric"
    return {
        "process_id": controller.process_id,
        "sandbox": {"bubblewrap": not controller.not_sandboxed, "reason": controller.not_sandboxed},
        "data_directory": str(directory),
        "certificate_file": str(directory / "controller.crt"),
        "key_file": str(directory / "controller.key"),
        "ca_file": str(directory / "controller-trusted.crt"),
    }


def _failures(pool: PreparedPool, processes: PoolProcesses) -> dict[str, int]:
    failures = {}
    if processes.cloud_process:
        failures["cloud_process"] = processes.cloud_process.failures
    if pool.cloud:
        failures["gateway"] = pool.cloud.gateway_failures
    return failures


def _clients(pool: PreparedPool) -> list[str]:
    """Return the names of the clients whose certificates are stored on this machine."""
    if pool.settings["format"] == POOL_FORMAT:
        return ["administrator", "application"]
    return [Machines.client(pool.indexes[0])]
