"""The pool under test. It is started with mhsm, and inspected and disrupted like any other pool."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from benchmarks.processor_time import cpu_seconds
from benchmarks.request import Request
from hsm_pool.client import tokens
from hsm_pool.client.connection import Connection, NoConnection, load_connection
from hsm_pool.client.pool import Pool
from hsm_pool.data_directory import development_client
from hsm_pool.errors import MHSMError
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from mhsm.enclave.v1 import enclave_pb2
from mhsm.security_domain.v1 import security_domain_pb2
from security_domain import submission
from security_domain.officers import make_officer

PARTITIONS = 3
REQUIRED = 2
SERVING = enclave_pb2.PARTITION_STATE_SERVING

_WAIT_SECONDS = 60.0
_POLL_SECONDS = 0.01
_STATUS_SECONDS = 0.5


class BenchmarkPool:
    """A dedicated pool. :meth:`close` stops it. The caller's MHSM_* variables do not affect it.

    Args:
        directory: Its data directory.
        tree: The source tree whose code it runs; None for this one.
        options: Additional options for ``mhsm up``.
        attended: Whether it needs :meth:`activate`, with a quorum of 2 of 3. Otherwise it is the pool of
            ``mhsm up --activate``, which serves when the constructor returns.
    """

    def __init__(
        self,
        directory: Path,
        tree: Path | None = None,
        options: tuple[str, ...] = (),
        *,
        attended: bool = True,
    ) -> None:
        self.directory = directory
        self._tree = tree
        self._pause = threading.Event()
        self._officers = [make_officer(f"officer-{number}") for number in range(1, 4) if attended]
        self._file = b""
        try:
            self._mhsm("up", "--attended" if attended else "--activate", *options)
        except BaseException:
            with contextlib.suppress(RuntimeError):  # the pool may not exist
                self.close()
            raise

    def start(self) -> None:
        """Start the pool again after :meth:`close`; it is locked."""
        self._mhsm("up")

    def command(self, *arguments: str) -> None:
        """Run an mhsm command against this pool."""
        self._mhsm(*arguments)

    def close(self) -> None:
        """Stop the pool; no process is left."""
        self._mhsm("down")

    def activate(self) -> None:
        """Download the security domain and wait until all partitions serve."""
        certificates = [
            x509.load_pem_x509_certificate(pem).public_bytes(serialization.Encoding.DER)
            for pem, _ in self._officers
        ]
        with self.client("administrator") as pool:
            begun = pool.download_security_domain(certificates, REQUIRED)
            self._file = begun.security_domain_file
            for _, key in self._officers:
                self._submit(pool, begun, key)
        self.await_healthy()

    def _submit(self, pool: Pool, begun: Any, key: Any) -> None:
        name = security_domain_pb2.CeremonyPurpose.Name(begun.purpose)
        purpose = name.removeprefix("CEREMONY_PURPOSE_").lower()
        submitted = submission.make_submission(
            self._file, key, begun.attempt_id, begun.exchange_public_key, purpose
        )
        pool.submit_share(begun.partition_index, begun.attempt_id, submitted)

    # -- inspection ----------------------------------------------------------------------

    @property
    def connection(self) -> Connection:
        """The current contents of the connection file."""
        return load_connection(self.directory)

    def client(self, name: str = "application", **options: Any) -> Pool:
        """Connect as one of the pool's clients."""
        return Pool(self.connection, name, **options)

    def rest_requests(self) -> Callable[[str, dict[str, Any]], Request]:
        """Return a function that builds a request to the pool's URL from a path and a JSON body."""
        rest = self.connection.rest
        assert rest is not None
        token = tokens.development_token(self.connection, development_client.NAME)["access_token"]
        headers = (f"Authorization: Bearer {token}", "Content-Type: application/json")

        def request(path: str, content: dict[str, Any]) -> Request:
            body = json.dumps(content).encode()
            return Request(f"{rest.url}/{path}?api-version=2026-04-01", headers, rest.ca_file, body)

        return request

    def status(self, index: int) -> Any:
        """Return a partition's status over a new connection, or None if it does not respond."""
        try:
            with self.client("administrator", partition=index, timeout_seconds=_STATUS_SECONDS) as pool:
                return pool.partition_status(index)
        except (MHSMError, NoConnection):
            return None

    def all_fresh(self) -> bool:
        """Return whether all partitions serve and hold a lease."""
        statuses = [self.status(index) for index in range(PARTITIONS)]
        return all(status and status.state == SERVING and status.fresh for status in statuses)

    def process_ids(self) -> list[int]:
        """Return the IDs of the supervisor and of the processes that the connection file lists."""
        return PoolUnderTest(self.directory).processes()

    def partition_cpu_seconds(self) -> float:
        """Return the processor time that the three partition processes have used so far."""
        return sum(cpu_seconds(entry.process_ids["partition"]) for entry in self.connection.partitions)

    def store_leader(self) -> int | None:
        """Return the index of the store member that leads; None while the three do not agree."""
        return PoolUnderTest(self.directory).store_leader()

    # -- waiting and fault injection -----------------------------------------------------

    def wait_for(self, condition: Callable[[], bool], what: str) -> None:
        """Poll until a condition holds.

        Raises:
            RuntimeError: It did not hold within a minute.
        """
        deadline = time.monotonic() + _WAIT_SECONDS
        while not condition():
            if time.monotonic() > deadline:
                raise RuntimeError(f"no {what} within {_WAIT_SECONDS:.0f} s")
            self._pause.wait(_POLL_SECONDS)

    def await_healthy(self) -> None:
        """Wait until all partitions serve and the store has one leader."""
        self.wait_for(lambda: self.all_fresh() and self.store_leader() is not None, "whole pool")

    def await_leader(self) -> int:
        """Return the index of the store member that leads, once the members agree."""
        found: list[int] = []

        def known() -> bool:
            leader = self.store_leader()
            found.extend([] if leader is None else [leader])
            return bool(found)

        self.wait_for(known, "leader of the store")
        return found[0]

    def kill(self, index: int, *parts: str) -> None:
        """Send SIGKILL to processes of one partition: partition, store_member or node_agent."""
        process_ids = self.connection.partitions[index].process_ids
        for part in parts:
            process_id = process_ids[part]
            if process_id:
                os.kill(process_id, signal.SIGKILL)

    def unlock(self) -> None:
        """Unlock the pool by a quorum, and wait until it is healthy."""
        with self.client("administrator") as pool:
            begun = pool.init_recovery(0)
            for _, key in self._officers[:REQUIRED]:
                self._submit(pool, begun, key)
        self.await_healthy()

    def _environment(self) -> dict[str, str]:
        # Earlier commits have no --ignore-env, so the variables are removed instead.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("MHSM_")}
        if self._tree is not None:
            environment["PYTHONPATH"] = os.pathsep.join([str(self._tree), str(self._tree / "proto" / "gen")])
        return environment

    def _mhsm(self, *arguments: str) -> dict[str, Any]:
        completed = subprocess.run(
            [sys.executable, "-m", "hsm_pool.cli", *arguments, "--data-dir", str(self.directory), "--json"],
            capture_output=True,
            text=True,
            timeout=150,
            check=False,
            cwd=self._tree,
            env=self._environment(),
        )
        if completed.returncode:
            raise RuntimeError(f"mhsm {arguments[0]}: {completed.stderr.strip()}")
        result: dict[str, Any] = json.loads(completed.stdout)
        return result
