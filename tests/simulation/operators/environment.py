"""Everything that the search replaces in the product: processes, sockets, and work that it does not check."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache, partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
from cryptography.hazmat.primitives.asymmetric import rsa

from fabric_controller import controller, enclave_client, issuing, journal
from hsm_pool.partition import start_checks
from hsm_pool.partition.attestation.claims import DebugStatus
from hsm_pool.partition.ceremony import ceremony_start, child, parent
from hsm_pool.partition.firmware.bounded_reads import BoundedReads
from hsm_pool.partition.runtime import partition, peer_broadcast, serving
from hsm_pool.partition.store import state_file
from mhsm.ceremony.v1.ceremony_pb2 import CeremonyRequest, CeremonyResponse
from security_domain import container
from security_domain.errors import SecurityDomainError
from tests.simulation import cryptography_setup, stand_ins
from tests.simulation.disk import Disks
from tests.simulation.operators import images, network
from tests.simulation.stand_ins import Omitted

DISKS = Disks()


class _CeremonyChild:
    """Runs the child's ceremony on the caller's thread."""

    def __init__(self) -> None:
        self.alive = True
        self.responded = True
        self._ceremony: Any = None

    def ask(self, request: CeremonyRequest) -> CeremonyResponse:
        try:
            if self._ceremony is None:
                self._ceremony = child._Ceremony(request)
                return self._ceremony.begun(())
            return CeremonyResponse(submit=self._ceremony.submit(request.submit.submission))
        except SecurityDomainError as error:
            raise parent._to_error(child._refusal(error).refusal) from None

    def close(self) -> None:
        self.alive = False


class _WorkerPool(Omitted):
    """Runs each call to a peer on a simulated thread."""

    def submit(self, function: Callable[..., Any], *arguments: Any) -> Any:
        future: Future[Any] = Future()
        done = stand_ins.Event()

        def run() -> None:
            try:
                future.set_result(function(*arguments))
            except grpc.RpcError as error:
                future.set_exception(error)
            done.set()

        def result() -> Any:
            done.wait()
            return future.result(0)

        stand_ins.Thread(run, "peer-call").start()
        return SimpleNamespace(result=result)


class _AuditLog(Omitted):
    refuses = False
    sequence = 0
    log_id = ""

    def append_mutations(self, sequence: int, _records: Any) -> None:
        self.sequence = sequence


class _AuditTrail(Omitted):
    def __init__(self, settings: Any, *_: Any) -> None:
        self.log = _AuditLog()
        self.removals = Omitted()
        # A restore recognizes the region of a backup by the names of its logs.
        self.newest_checkpoints = lambda: [settings.admission_policy_file]


def install(directory: Path) -> None:
    cryptography_setup.install()
    images.install(directory / "installed")
    container.parse = cache(container.parse)
    exchange_key = rsa.generate_private_key(65537, 2048)
    rsa.generate_private_key = lambda *_: exchange_key

    grpc.secure_channel = network.Channel
    grpc.ssl_channel_credentials = lambda certificate_chain, **_: certificate_chain
    os.kill = lambda *_: stand_ins.machine().node.exit()
    os.fsync = DISKS.fsync
    state_file.os = DISKS
    ceremony_start.CeremonyChild = _CeremonyChild
    peer_broadcast.WorkerPool = lambda *_, **__: _WorkerPool()
    BoundedReads.run = lambda _, read, *__: read()
    partition.Attester = partial(partition.Attester, debug=lambda: DebugStatus.DISABLED_SINCE_BOOT)

    partition.AuditTrail = _AuditTrail
    serving.DueWork = Omitted
    serving.StoreMaintenance = Omitted
    start_checks._run_self_test = lambda _: ([], False)

    enclave_client.ThreadPoolExecutor = lambda _: SimpleNamespace(map=map)
    (time,) = (module for module in stand_ins.MODULES if module.__name__ == "time")
    for module in (controller, enclave_client, issuing, journal):
        module.time = time
