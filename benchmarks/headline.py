"""What a user notices first: start time, idle cost, and the rates of cryptography and of key creation.

Vault is measured too if it is installed, in development mode and as a Raft cluster. The servers alternate in
each round and share the idle period. docs/development/benchmarks.md describes the method.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import footprint, key_creation, vault
from benchmarks.bench_pool import BenchmarkPool
from benchmarks.operations import ES256, OPERATIONS, Mode, create_keys, grpc_loads, rest_request
from benchmarks.sender import Sender
from benchmarks.summaries import Measurement, summary
from benchmarks.throughput import ClientProcesses, Task
from benchmarks.vault_cluster import VaultCluster

Say = Callable[[str], None]

_CONNECTIONS = 16
_GRPC_CLIENTS: dict[str, tuple[Mode, int]] = {
    "pool.sign(), 1 caller": ("client", 1),
    "pool.sign(), 16 callers": ("client", 16),
    "generated stub, 1 caller": ("stub", 1),
    "generated stub, 16 callers": ("stub", 16),
    "batches of 256, 1 caller": ("batch", 1),
    "one stream of batches of 256": ("stream", 1),
}
_VAULT_SETTLE_SECONDS = 15.0
_VAULTS: dict[str, type[vault.Server]] = {"vault_dev": vault.Vault, "vault_raft": VaultCluster}


@dataclass(frozen=True, slots=True)
class Plan:
    """How much is measured."""

    starts: int
    idle_seconds: float
    rounds: int
    seconds: float
    """The duration of one measurement of a cryptographic operation."""
    keys: int
    """The keys that a single writer creates in a round."""
    warm_up_seconds: float = 0.2


DEFAULT = Plan(starts=3, idle_seconds=60.0, rounds=5, seconds=1.0, keys=120)
QUICK = Plan(starts=1, idle_seconds=5.0, rounds=1, seconds=0.6, keys=30)


def measure(plan: Plan, directory: Path, say: Say) -> dict[str, Any]:
    """Time the start of new servers. Then measure one of each kind while it is idle, and under load."""
    starts = _starts(plan, directory, say)
    with ExitStack() as stack:
        pool = stack.enter_context(closing(BenchmarkPool(directory / "pool", attended=False)))
        with pool.client() as client:
            create_keys(client)
        settled = time.monotonic() + footprint.POOL_SETTLE_SECONDS
        vaults = {
            name: stack.enter_context(new(directory / name)) for name, new in _installed_vaults().items()
        }
        if not vaults:
            say("Vault is not installed: run scripts/setup vault")
        for server in vaults.values():
            server.create_keys()
            if isinstance(server, VaultCluster):
                server.wait_for_voters()
        settle_seconds = max(_VAULT_SETTLE_SECONDS, settled - time.monotonic())
        say(f"idle for {settle_seconds:.0f} s, then measured for {plan.idle_seconds:.0f} s")
        processes = {"pool": pool.processes()} | {name: one.process_ids() for name, one in vaults.items()}
        return {
            "start_seconds": starts,
            "idle": footprint.measure(processes, settle_seconds, plan.idle_seconds),
            "cryptography": _cryptography(plan, pool, vaults, say),
            "key_creation": _key_creation(plan, {"pool": key_creation.PoolUrl(pool), **vaults}, say),
        }


def _starts(plan: Plan, directory: Path, say: Say) -> dict[str, Any]:
    servers: dict[str, Callable[[Path], AbstractContextManager[Any]]] = {
        "pool": lambda path: closing(BenchmarkPool(path, attended=False)),
        **_installed_vaults(),
    }
    seconds: dict[str, list[float]] = {name: [] for name in servers}
    for number in range(plan.starts):
        say(f"starting new servers, round {number + 1} of {plan.starts}")
        for name, start in servers.items():
            began = time.monotonic()
            with start(directory / f"{name}-{number}"):
                seconds[name].append(time.monotonic() - began)
    return {name: summary(values, 2) for name, values in seconds.items()}


def _installed_vaults() -> dict[str, Callable[[Path], vault.Server]]:
    program = vault.installed()
    if not program:
        return {}
    return {name: partial(kind, program) for name, kind in _VAULTS.items()}


def _key_creation(plan: Plan, servers: dict[str, key_creation.Server], say: Say) -> dict[str, Any]:
    workloads = {"1 writer": key_creation.one_writer, "8 writers": key_creation.eight_writers}
    result = {}
    for row, workload in workloads.items():
        say(f"key creation, {row}, {plan.rounds} rounds")
        samples: dict[str, list[key_creation.Sample]] = {name: [] for name in servers}
        for _ in range(plan.rounds):
            for name, server in servers.items():
                samples[name].append(workload(server, plan.keys))
        result[row] = {name: key_creation.summarize(rounds) for name, rounds in samples.items()}
    return result


def _cryptography(
    plan: Plan, pool: BenchmarkPool, vaults: dict[str, vault.Server], say: Say
) -> dict[str, Any]:
    samples: dict[tuple[str, str], list[tuple[float, float]]] = {}
    with ClientProcesses(pool, 1) as clients, Sender() as sender:
        measurements = _rest_measurements(plan, pool, vaults, sender)
        for name, request, connections in grpc_loads(pool):
            measurements[name, "pool"] = partial(
                sender.measure,
                request,
                connections,
                pool.partition_cpu_seconds,
                plan.warm_up_seconds,
                plan.seconds,
            )
        for name, (mode, callers) in _GRPC_CLIENTS.items():
            task = Task(ES256.name, mode, plan.warm_up_seconds, plan.seconds, callers)
            measurements[f"{ES256.name}, gRPC, {name}", "pool"] = partial(clients.measure, task)
        for number in range(plan.rounds):
            say(f"cryptography, round {number + 1} of {plan.rounds}")
            for key, measurement in measurements.items():
                samples.setdefault(key, []).append(measurement())
    result: dict[str, Any] = {}
    for (row, server), rounds in samples.items():
        rates, cpu_us = zip(*rounds, strict=True)
        result.setdefault(row, {})[server] = {"per_second": summary(rates), "cpu_us": summary(cpu_us)}
    return result


def _rest_measurements(
    plan: Plan, pool: BenchmarkPool, vaults: dict[str, vault.Server], sender: Sender
) -> dict[tuple[str, str], Measurement]:
    """Return the measurements by row and server."""
    measurements: dict[tuple[str, str], Measurement] = {}
    for operation, connections in [(ES256, 1), *((one, _CONNECTIONS) for one in OPERATIONS.values())]:
        targets = {"pool": (rest_request(operation, pool), pool.partition_cpu_seconds)}
        targets |= {name: (server.request(operation), server.cpu_seconds) for name, server in vaults.items()}
        for name, (request, cpu_seconds) in targets.items():
            measurements[f"{operation.name}, REST, connections: {connections}", name] = partial(
                sender.measure, request, connections, cpu_seconds, plan.warm_up_seconds, plan.seconds
            )
    return measurements
