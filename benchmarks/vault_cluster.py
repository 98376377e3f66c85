"""A baseline cluster: three Vault or OpenBao nodes with integrated Raft storage and default settings.

Source for the settings and API: the integrated storage documentation.
"""

from __future__ import annotations

import ipaddress
import json
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from benchmarks.faults import LOAD_SECONDS, Waits
from benchmarks.summaries import tail
from benchmarks.vault import Server
from hsm_pool.node.provisioning.ports import free_ports
from hsm_pool.tools.harness.local_pool import wait_for

_NODES = 3
_RETRY_SECONDS = 0.01
_WRITE_SECONDS = 2.0
"""How long a client waits for a node before it tries the next; the same as for the pool's clients."""


class VaultCluster(Server):
    """Three nodes on loopback. They serve before all are voters: see :meth:`wait_for_voters`."""

    name = "Vault, Raft"
    _unseal_key = ""

    def wait_for_voters(self) -> None:
        """Wait until all nodes are voters. Until then, the leader commits a write without the others."""

        def all_vote() -> bool:
            response = self._call(self._active_node(), "GET", "sys/storage/raft/configuration")
            servers = response["data"]["config"]["servers"] if response else []
            return sum(server["voter"] for server in servers) == _NODES

        wait_for(all_vote, "three Vault voters")

    def lose_leaders(self, runs: int, say: Callable[[str], None]) -> dict[str, Any]:
        """Repeatedly kill the leader under load; return the impact on writers."""
        self._post("sys/mounts/kv", {"type": "kv"})
        self.wait_for_voters()
        gaps, waits, sealed = [], [], 0
        for run in range(runs):
            say(f"Vault loses its leader, {run + 1} of {runs}")
            leader = self._active_node()
            written, ended = Waits(), threading.Event()
            writer = threading.Thread(target=self._write, args=(written, ended))
            writer.start()
            time.sleep(LOAD_SECONDS)  # the same load before the fault as for the pool
            written.mark()
            self._processes[leader].kill()
            self._processes[leader].wait()
            self._start_node(leader)
            _wait_for_write(written)
            time.sleep(LOAD_SECONDS)
            gaps.append(written.longest_ms())
            waits += written.waits_ms()
            ended.set()
            writer.join()
            sealed += bool(self._seal_status(leader)["sealed"])
            self._unseal(leader)
        return {
            "fault": "Vault's leader is killed and started again",
            "write_gap_ms": tail(gaps),
            "write_ms": tail(waits),
            "sealed_after_restart": sealed,
        }

    def _start(self) -> None:
        ports = free_ports(2 * _NODES)
        self._ports = list(ports[:_NODES])
        key_file = self._directory / "vault-key.pem"
        _write_certificate(self._ca_file, key_file)
        for index, (port, peer) in enumerate(zip(self._ports, ports[_NODES:], strict=True)):
            (self._directory / str(index)).mkdir()
            listener = {
                "address": f"127.0.0.1:{port}",
                "cluster_address": f"127.0.0.1:{peer}",
                "tls_cert_file": str(self._ca_file),
                "tls_key_file": str(key_file),
            }
            settings = {
                "storage": {"raft": {"path": str(self._directory / str(index)), "node_id": f"node-{index}"}},
                "listener": {"tcp": listener},
                "api_addr": f"https://127.0.0.1:{port}",
                "cluster_addr": f"https://127.0.0.1:{peer}",
                "disable_mlock": True,
            }
            (self._directory / f"{index}.json").write_text(json.dumps(settings))
            self._start_node(index)
        self._form()

    def _start_node(self, index: int) -> None:
        self._launch(index, f"-config={self._directory / f'{index}.json'}")

    def _form(self) -> None:
        """Join the three nodes into one cluster."""
        for index in range(_NODES):
            self._seal_status(index)
        created = self._call(0, "PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
        if not created:
            raise RuntimeError("Vault could not be initialized")
        self._unseal_key, self._token = created["keys_base64"][0], created["root_token"]
        self._unseal(0)
        leader = {
            "leader_api_addr": f"https://127.0.0.1:{self._ports[self._active_node()]}",
            "leader_ca_cert": self._ca_file.read_text(),
        }
        for index in range(1, _NODES):
            self._call(index, "POST", "sys/storage/raft/join", leader)
            self._call(index, "PUT", "sys/unseal", {"key": self._unseal_key})
        for index in range(1, _NODES):
            self._unseal(index)

    def _unseal(self, index: int) -> None:
        def unsealed() -> bool:
            self._call(index, "PUT", "sys/unseal", {"key": self._unseal_key})
            status = self._status(index)
            return bool(status) and not status["sealed"]

        wait_for(unsealed, "an unsealed Vault node")

    def _write(self, written: Waits, ended: threading.Event) -> None:
        number = 0
        while not ended.is_set():
            began = time.monotonic()
            text = {"value": str(began)}
            while self._call(number % _NODES, "POST", "kv/written", text, _WRITE_SECONDS) is None:
                number += 1
                if ended.wait(_RETRY_SECONDS):
                    return
            written.success(began)

    def _status(self, index: int) -> dict[str, Any]:
        return self._call(index, "GET", "sys/seal-status") or {}

    def _active_node(self) -> int:
        def leaders() -> list[int]:
            responses = [self._call(index, "GET", "sys/leader") or {} for index in range(_NODES)]
            return [index for index, response in enumerate(responses) if response.get("is_self")]

        return wait_for(leaders, "Vault's leader")[0]

    def _seal_status(self, index: int) -> dict[str, Any]:
        return wait_for(lambda: self._status(index), "a response from Vault")


def _wait_for_write(written: Waits) -> None:
    """Wait for the next successful write."""
    count = len(written.waits_ms())
    wait_for(lambda: len(written.waits_ms()) > count, "a successful write to Vault")


def _write_certificate(certificate_file: Path, key_file: Path) -> None:
    """Write a self-signed certificate for 127.0.0.1, and its key."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "benchmark")])
    address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(minutes=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(address, critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    certificate_file.write_bytes(certificate.public_bytes(pem))
    key_file.write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
