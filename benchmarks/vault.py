"""A baseline server: the transit engine of Vault or OpenBao, if one is installed.

It listens on loopback only, with TLS and an audit log. Source for the API: the transit secrets engine
documentation.
"""

from __future__ import annotations

import base64
import http.client
import json
import os
import secrets
import shutil
import ssl
import subprocess
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Self

from benchmarks.operations import Operation
from benchmarks.processor_time import cpu_seconds
from benchmarks.request import Request
from hsm_pool.node.provisioning.ports import free_ports
from hsm_pool.tools.harness.local_pool import wait_for

_PROGRAMS: Final = ("bao", "vault")
_SETUP_DIRECTORY: Final = Path(__file__).resolve().parent.parent / ".programs" / "vault" / "bin"
_KEY_TYPES: Final = {"ES256": "ecdsa-p256", "PS256": "rsa-2048", "A256GCM": "aes256-gcm96"}
_CALL_SECONDS: Final = 30.0
_ENVIRONMENT: Final = {
    # The bundled Snowflake driver can probe cloud metadata addresses, and its keyring can start D-Bus.
    "SNOWFLAKE_DISABLE_PLATFORM_DETECTION": "true",
    "DBUS_SESSION_BUS_ADDRESS": "disabled:",
}


def installed() -> str | None:
    """Return the program on the PATH or the one that ``scripts/setup vault`` installs, or None."""
    path = os.pathsep.join([*os.get_exec_path(), str(_SETUP_DIRECTORY)])
    return next((found for name in _PROGRAMS if (found := shutil.which(name, path=path))), None)


class Server:
    """One or more nodes. Use as a context manager, which returns when the transit engine serves.

    Args:
        program: See :func:`installed`.
        directory: A new directory for certificates, data and logs.
    """

    name: str

    def __init__(self, program: str, directory: Path) -> None:
        directory.mkdir()
        self._program, self._directory = program, directory
        self._ca_file = directory / "vault-ca.pem"
        self._tls: ssl.SSLContext | None = None
        self._token = ""
        self._ports: list[int] = []
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        try:
            self._start()
            options = {"file_path": str(self._directory / "audit.log")}
            self._post("sys/audit/file", {"type": "file", "options": options})
            self._post("sys/mounts/transit", {"type": "transit"})
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()

    def _start(self) -> None:
        """Start the nodes and wait until all are unsealed."""
        raise NotImplementedError

    def _active_node(self) -> int:
        """Return the index of the node that handles requests."""
        return 0

    def process_ids(self) -> list[int]:
        """Return the process ID of each node."""
        return [process.pid for process in self._processes.values()]

    def cpu_seconds(self) -> float:
        """Return the CPU time that all nodes have used."""
        return sum(map(cpu_seconds, self.process_ids()))

    def create_keys(self) -> None:
        """Create a key for each operation."""
        for name, key_type in _KEY_TYPES.items():
            self._post(f"transit/keys/{name}", {"type": key_type})

    def connect_writer(self, number: int) -> http.client.HTTPSConnection:  # noqa: ARG002
        """Return a connection to the active node, which handles all writes."""
        return self.connect()

    def create_key_request(self) -> Callable[[str], Request]:
        """Return a function that builds the request to create a P-256 key, given the key's name."""
        request = self._request("transit/keys", {"type": _KEY_TYPES["ES256"]})
        return lambda name: replace(request, url=f"{request.url}/{name}")

    def request(self, operation: Operation) -> Request:
        """Return the request for one operation. It needs :meth:`create_keys`."""
        data = base64.b64encode(os.urandom(operation.input_bytes)).decode()
        algorithm = operation.algorithm
        if algorithm.endswith("GCM"):
            return self._request(f"transit/encrypt/{algorithm}", {"plaintext": data})
        padding = {"signature_algorithm": "pss"} if algorithm == "PS256" else {}
        body = {"input": data, "prehashed": True, **padding}
        return self._request(f"transit/sign/{algorithm}/sha2-256", body)

    def connect(
        self, index: int | None = None, seconds: float = _CALL_SECONDS
    ) -> http.client.HTTPSConnection:
        """Return a persistent connection to a node, by default the active one."""
        port = self._ports[self._active_node() if index is None else index]
        self._tls = self._tls or ssl.create_default_context(cafile=self._ca_file)
        return http.client.HTTPSConnection("127.0.0.1", port, timeout=seconds, context=self._tls)

    def _launch(self, index: int, *arguments: str) -> None:
        self._processes[index] = subprocess.Popen(
            [self._program, "server", *arguments],
            env={"PATH": os.environ["PATH"], "HOME": str(self._directory), **_ENVIRONMENT},
            cwd=self._directory,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def _request(self, path: str, content: dict[str, Any] | None = None) -> Request:
        return Request(
            f"https://127.0.0.1:{self._ports[self._active_node()]}/v1/{path}",
            (f"X-Vault-Token: {self._token}", "Content-Type: application/json"),
            str(self._ca_file),
            None if content is None else json.dumps(content).encode(),
        )

    def _post(self, path: str, content: dict[str, Any]) -> None:
        """Send a request to the active node until it succeeds."""
        wait_for(
            lambda: self._call(self._active_node(), "POST", path, content) is not None, f"Vault's {path}"
        )

    def _call(
        self,
        index: int,
        method: str,
        path: str,
        content: dict[str, Any] | None = None,
        seconds: float = _CALL_SECONDS,
    ) -> dict[str, Any] | None:
        """Send one request over a new connection; return None if there is no response or it is an error.

        Raises:
            RuntimeError: The node has exited.
        """
        if (code := self._processes[index].poll()) is not None and code >= 0:
            raise RuntimeError(f"Vault exited with code {code}")
        try:
            with closing(self.connect(index, seconds)) as connection:
                return self._send(connection, method, path, content)
        except (OSError, http.client.HTTPException):
            return None

    def _send(
        self, connection: http.client.HTTPSConnection, method: str, path: str, content: dict[str, Any] | None
    ) -> dict[str, Any] | None:
        body = None if content is None else json.dumps(content).encode()
        connection.request(method, f"/v1/{path}", body, {"X-Vault-Token": self._token})
        response = connection.getresponse()
        received = response.read()
        if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
            return None
        document: dict[str, Any] = json.loads(received or "{}")
        return document


class Vault(Server):
    """One node in development mode, which stores its data in memory."""

    name = "Vault"

    def secret_request(self, value: str) -> Request:
        """Return the request that reads a secret of its key-value engine."""
        self._post("secret/data/benchmark", {"data": {"value": value}})
        return self._request("secret/data/benchmark")

    def _start(self) -> None:
        self._ports, self._token = list(free_ports(1)), secrets.token_hex(16)
        self._launch(
            0,
            "-dev",
            "-dev-tls",
            f"-dev-tls-cert-dir={self._directory}",
            f"-dev-root-token-id={self._token}",
            f"-dev-listen-address=127.0.0.1:{self._ports[0]}",
            "-dev-no-store-token",
        )
        wait_for(lambda: self._call(0, "GET", "sys/health"), "an unsealed Vault node")
