"""PKCS #11 signing, alternating with SoftHSM, to show the overhead of three replicated partitions."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.processor_time import cpu_seconds
from benchmarks.summaries import summary
from hsm_pool.cli.tools.pkcs11_commands import client_module
from hsm_pool.pkcs11 import pins
from hsm_pool.pkcs11.tokens import LABEL

_KEYS = {"ES256": ("EC", "ec_paramgen_curve:P-256"), "RS256": ("RSA", "rsa_keygen_bits:2048")}
"""For each algorithm, the key type and the openssl option that generates the key."""
_THREADS = (1, 8)
_SOFTHSM = ("/usr/lib/softhsm/libsofthsm2.so", "/usr/lib/*/softhsm/libsofthsm2.so")


@dataclass(frozen=True, slots=True)
class _Token:
    name: str
    module: str
    label: str
    pin: str
    environment: dict[str, str]
    cpu_seconds: Callable[[], float]
    """Returns the CPU time of the processes behind the module."""


def measure(
    pool: BenchmarkPool, directory: Path, seconds: float, repeats: int, say: Callable[[str], None]
) -> list[dict[str, Any]]:
    """Sign with each token in turn; ``directory`` is a new directory for SoftHSM's files."""
    with pool.client() as client:
        for algorithm, (key_type, _) in _KEYS.items():
            more = {"curve": "P-256"} if key_type == "EC" else {"size_bits": 2048}
            client.create_key(f"pkcs11-{algorithm}", key_type=key_type, **more)  # type: ignore[arg-type]
    found: dict[tuple[str, str, int], list[dict[str, float]]] = {}
    with _served(pool) as served:
        tokens = [served]
        if other := _softhsm(directory):
            tokens.append(other)
        for _ in range(repeats):
            for algorithm in _KEYS:
                say(f"{algorithm} over PKCS #11")
                for threads in _THREADS:
                    for token in tokens:
                        one = _load(token, algorithm, threads, seconds)
                        found.setdefault((algorithm, token.name, threads), []).append(one)
    return [
        {
            "operation": algorithm,
            "token": token_name,
            "threads": threads,
            "signatures_per_second": summary([one["rate"] for one in measured]),
            "cpu_us_per_signature": summary([one["cpu_us"] for one in measured]),
        }
        for (algorithm, token_name, threads), measured in sorted(found.items())
    ]


def _load(token: _Token, algorithm: str, threads: int, seconds: float) -> dict[str, float]:
    before = token.cpu_seconds()
    what = (
        token.module,
        token.label,
        token.pin,
        f"pkcs11-{algorithm}",
        algorithm,
        str(threads),
        str(seconds),
    )
    done = subprocess.run(
        [sys.executable, "-m", "benchmarks.pkcs11_load", *what],
        env={**os.environ, **token.environment},
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"{token.name}: {done.stderr.strip().splitlines()[-1]}")
    report = json.loads(done.stdout)
    cpu = report["cpu_seconds"] + token.cpu_seconds() - before
    return {"rate": report["signatures"] / report["seconds"], "cpu_us": 1e6 * cpu / report["signatures"]}


@contextmanager
def _served(pool: BenchmarkPool) -> Iterator[_Token]:
    """Run the server of the pool's tokens."""
    socket = pool.directory / "benchmark.socket"
    command = [sys.executable, "-m", "hsm_pool.cli", "pkcs11", "serve", "--json", "--socket", str(socket)]
    with subprocess.Popen(
        [*command, "--data-dir", str(pool.directory)], stdout=subprocess.PIPE, text=True
    ) as server:
        try:
            assert server.stdout
            address = json.loads(server.stdout.readline())["address"]
            yield _Token(
                "pool",
                str(client_module()),
                LABEL,
                pins.development_pin(pool.directory).reveal().decode(),
                {"P11_KIT_SERVER_ADDRESS": address},
                lambda: cpu_seconds(server.pid) + pool.partition_cpu_seconds(),
            )
        finally:
            server.terminate()


def _softhsm(directory: Path) -> _Token | None:
    """Return a SoftHSM token with the same kinds of keys, or None if SoftHSM is not installed."""
    module = next((str(found) for pattern in _SOFTHSM for found in Path("/").glob(pattern[1:])), None)
    if module is None or not shutil.which("softhsm2-util"):
        return None
    (directory / "tokens").mkdir(parents=True)
    configuration = directory / "softhsm2.conf"
    configuration.write_text(f"directories.tokendir = {directory / 'tokens'}\nlog.level = ERROR\n")
    token = _Token("SoftHSM", module, "bench", "1234", {"SOFTHSM2_CONF": str(configuration)}, lambda: 0.0)

    def run(*command: str) -> None:
        subprocess.run(command, env={**os.environ, **token.environment}, capture_output=True, check=True)

    given = ("--label", token.label, "--so-pin", "12345678", "--pin", token.pin)
    run("softhsm2-util", "--init-token", "--free", *given)
    for number, (algorithm, (kind, option)) in enumerate(_KEYS.items(), start=1):
        key = str(directory / f"{algorithm}.pem")
        run("openssl", "genpkey", "-algorithm", kind, "-pkeyopt", option, "-out", key)
        named = ["--label", f"pkcs11-{algorithm}", "--id", f"0{number}"]
        run("softhsm2-util", "--import", key, "--token", token.label, "--pin", token.pin, *named)
    return token
