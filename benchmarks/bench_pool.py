"""The pool under test. It is started with mhsm, and inspected and disrupted like any other pool."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import signal
import struct
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from benchmarks.processor_time import cpu_seconds
from benchmarks.request import Request
from hsm_pool.client import tokens
from hsm_pool.data_directory import development_client
from hsm_pool.tools.harness.attended_pool import AttendedPool, Domain

_COMMAND_SECONDS = 1800


class BenchmarkPool(AttendedPool):
    """A dedicated pool. :meth:`close` stops it. The caller's MHSM_* variables do not affect it.

    Args:
        directory: Its data directory.
        tree: The source tree whose code it runs; None for this one.
        options: Additional options for ``mhsm up``.
        attended: Whether it needs :meth:`activate`. Otherwise it serves when the constructor returns.
    """

    def __init__(
        self,
        directory: Path,
        tree: Path | None = None,
        options: tuple[str, ...] = (),
        *,
        attended: bool = True,
    ) -> None:
        super().__init__(directory)
        self._tree = tree
        try:
            self.mhsm("up", "--attended" if attended else "--activate", *options)
        except BaseException:
            with contextlib.suppress(RuntimeError):  # the pool may not exist
                self.close()
            raise

    def close(self) -> None:
        self.mhsm("down")

    @cached_property
    def domain(self) -> Domain:
        """The officers of an attended pool."""
        return Domain.with_new_officers(self.directory.with_name(f"{self.directory.name}-officers"))

    def rest_requests(self) -> Callable[[str, dict[str, Any]], Request]:
        """Return a function that builds a request to the pool's URL from a path and a JSON body."""
        rest = self.connection.rest
        assert rest is not None
        headers = (self._authorization(), "Content-Type: application/json")

        def request(path: str, content: dict[str, Any]) -> Request:
            body = json.dumps(content).encode()
            return Request(f"{rest.url}/{path}?api-version=2026-04-01", headers, rest.ca_file, body)

        return request

    def grpc_request(self, method: str, message: Message, partitions: int, *, with_token: bool) -> Request:
        """Return a unary call to the first ``partitions``, with a token or else a client certificate."""
        connection = self.connection
        url, *other_urls = (
            f"https://{entry.token_endpoint if with_token else entry.endpoint}{method}"
            for entry in connection.partitions[:partitions]
        )
        data = message.SerializeToString()
        body = struct.pack(">?I", False, len(data)) + data  # not compressed
        headers = ("Content-Type: application/grpc", "TE: trailers")
        request = Request(url, headers, connection.client_ca_file, body, True, other_urls=tuple(other_urls))
        if with_token:
            return replace(request, headers=(*headers, self._authorization()))
        return replace(request, client_identity=connection.clients["application"])

    def _authorization(self) -> str:
        token = tokens.development_token(self.connection, development_client.NAME)["access_token"]
        return f"Authorization: Bearer {token}"

    def partition_cpu_seconds(self) -> float:
        """Return the processor time that the three partition processes have used so far."""
        return sum(cpu_seconds(entry.process_ids["partition"]) for entry in self.connection.partitions)

    def kill(self, index: int, *parts: str) -> None:
        """Kill processes of one node at once. An ownership check would add to the measured time."""
        process_ids = self.connection.partitions[index].process_ids
        for part in parts:
            process_id = process_ids[part]
            if process_id:
                os.kill(process_id, signal.SIGKILL)

    def _environment(self) -> dict[str, str]:
        # Earlier commits have no --ignore-env, so the variables are removed instead.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("MHSM_")}
        if self._tree is not None:
            environment["PYTHONPATH"] = os.pathsep.join([str(self._tree), str(self._tree / "proto" / "gen")])
        return environment

    def mhsm(self, *arguments: str) -> dict[str, Any]:
        result: dict[str, Any] = json.loads(self.run(*arguments))
        return result

    def run(self, *arguments: str) -> str:
        """Run an mhsm command on this pool with ``--json``, and return its output."""
        return self.python("-m", "hsm_pool.cli", *arguments, "--data-dir", str(self.directory), "--json")

    def python(self, *arguments: str) -> str:
        """Run Python with this pool's source tree. Return the output, or raise RuntimeError."""
        completed = subprocess.run(
            [sys.executable, "-P", *arguments],
            capture_output=True,
            text=True,
            timeout=_COMMAND_SECONDS,
            check=False,
            cwd=self._tree,
            env=self._environment(),
        )
        if completed.returncode:
            raise RuntimeError(f"python {shlex.join(arguments)}: {completed.stderr.strip()}")
        return completed.stdout
