"""A baseline emulator: moto's AWS Secrets Manager, available after ``scripts/setup object-store``.

It stores secrets unencrypted in memory and serves HTTP without TLS. The Key Vault emulators are written in
Java, .NET and Go, and none can be installed with pip or apt.
"""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Final, Self

from benchmarks.request import Request
from hsm_pool.client.waiting import attempts
from hsm_pool.node.provisioning.ports import free_ports

_CREDENTIAL: Final = "Credential=any/20200101/us-east-1/secretsmanager/aws4_request"
_START_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.1


def installed() -> Path | None:
    """Return the program's path, or None if it is not installed."""
    program = Path(sys.executable).with_name("moto_server")
    return program if program.exists() else None


class Emulator:
    """A dedicated emulator process. Use as a context manager."""

    name = "moto"

    def __init__(self, program: Path) -> None:
        (port,) = free_ports(1)
        self._url = f"http://127.0.0.1:{port}/"
        self._process = subprocess.Popen(
            [program, "-H", "127.0.0.1", "-p", str(port)],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def secret_request(self, value: str) -> Request:
        """Return the request that reads a secret."""
        for _ in attempts(_START_SECONDS, _POLL_SECONDS):
            try:
                self._send(self._request("CreateSecret", {"Name": "benchmark", "SecretString": value}))
            except OSError:
                if self._process.poll() is not None:
                    break
            else:
                return self._request("GetSecretValue", {"SecretId": "benchmark"})
        raise RuntimeError("the emulator to compare with does not start")

    def _request(self, operation: str, content: dict[str, str]) -> Request:
        headers = (
            f"X-Amz-Target: secretsmanager.{operation}",
            "Content-Type: application/x-amz-json-1.1",
            f"Authorization: AWS4-HMAC-SHA256 {_CREDENTIAL}, SignedHeaders=host, Signature=any",
        )
        return Request(self._url, headers, "", json.dumps(content).encode())

    def _send(self, request: Request) -> None:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        headers = dict(header.split(": ", 1) for header in request.headers)
        opener.open(urllib.request.Request(request.url, request.body, headers), timeout=10).close()  # noqa: S310
