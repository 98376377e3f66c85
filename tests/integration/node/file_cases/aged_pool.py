"""A pool with automatic healing, whose etcd members have taken a snapshot."""

from __future__ import annotations

import itertools
import json
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
from joserfc import jwt
from joserfc.jwk import ECKey

from hsm_pool.client.connection import load_connection
from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.node.etcd.store_member import SNAPSHOT_COUNT
from hsm_pool.node.process_control.process_facts import supervisor_process_id
from hsm_pool.partition.audit.checkpoint import Note
from hsm_pool.partition.audit.witness import read_peers
from hsm_pool.status.inspection import inspect_as_observer
from hsm_pool.tools.harness.local_pool import tls_credentials
from mhsm.etcd.v3 import rpc_pb2, rpc_pb2_grpc
from tests.integration.node.file_cases.cases import AUTHORITY_CA, AUTHORITY_KEYS, FILLER_KEY, NODE, TOKEN_KEYS
from tests.integration.status.sites import OneMachine
from tests.support.firmware import release
from tests.support.loopback_machines import ALL, copy
from tests.support.running_pool import until

_ISSUER = {"issuer": "https://issuer.example", "audience": "https://managedhsm.azure.net"}
_FIRMWARE_KEYS = "firmware-keys"
_PRINCIPAL = "11111111-1111-1111-1111-111111111111"


class AgedPool(OneMachine):
    """``root`` has the pool and the files that its settings name. ``older`` is an earlier copy of it."""

    def __init__(self, home, variant):
        super().__init__(home, attended=False)
        self._variant = variant
        self.root = home / "hsm"
        self.older = home / "older"
        self.has_lost_log = False

    def __exit__(self, *_):
        self.stop()

    def stop(self):
        if supervisor_process_id(self.operator):
            self.power_off(0)

    def restore(self):
        """Return to the prepared state, in which the pool is stopped. The first call prepares it."""
        saved = self.home / "saved"
        if not saved.exists():
            self._prepare()
            copy(self.root, saved)
        copy(saved, self.root)

    def _prepare(self):
        with_history = self._variant == "history"
        shutil.rmtree(self.root, ignore_errors=True)
        self.root.mkdir()
        options = "" if self._variant == "cloud" else self._write_named_files()
        if with_history:
            options += f" --firmware-repository {self._create_repository()}"
        self.use(f"mhsm up --activate {options}")
        self.create_key("first")
        if with_history:
            self._patch_and_replace()
        self._stop_when_cosigned()
        copy(self.root, self.older)
        self.use("mhsm up")
        if with_history:
            self._patch_and_replace()
        self._pass_snapshot()
        self.create_key("second")
        self.use("mhsm audit verify")
        self._stop_when_cosigned()

    def _stop_when_cosigned(self):
        """Peers cosign once a second, and a log that none of them has seen cannot be declared lost."""
        sizes = [row.audit_records for row in self.report().observed.rows]
        pairs = list(itertools.permutations(ALL, 2))
        until(lambda: all(self._cosigned_size(by, of) >= sizes[of] for by, of in pairs), 60, "cosignatures")
        self.use("mhsm down")

    def _cosigned_size(self, witness, partition):
        file = self.node_directory(witness) / "audit/peers.json"
        entries = read_peers(file) if file.exists() else []
        checkpoints = [Note.parse(entry["checkpoint"]).checkpoint for entry in entries]
        return max((each.size for each in checkpoints if each.partition == partition), default=0)

    def _write_named_files(self):
        key = ECKey.generate_key("P-256", {"kid": "one"})
        for name in (TOKEN_KEYS, AUTHORITY_KEYS):
            (self.root / name).parent.mkdir(parents=True)
            (self.root / name).write_text(json.dumps({"keys": [key.as_dict(private=False)]}, indent=2))
        claims = {"iss": _ISSUER["issuer"], "aud": _ISSUER["audience"], "oid": _PRINCIPAL}
        claims["exp"] = int(time.time()) + 6 * 3600
        (self.home / "token").write_text(jwt.encode({"alg": "ES256", "kid": "one"}, claims, key))
        shutil.rmtree(self.home / "officers", ignore_errors=True)
        self.create()
        shutil.copyfile(self.home / "officers/officer-1.crt", self.root / AUTHORITY_CA)
        settings = {
            "issuer": _ISSUER | {"keys": str(self.root / TOKEN_KEYS)},
            "first": {"issuer": "https://first.example", "keys": str(self.root / AUTHORITY_KEYS)},
            # No key is released, so the pool never connects to this URL.
            "second": {
                "issuer": "https://second.example",
                "keys": "https://localhost:1/keys",
                "keys_ca_file": str(self.root / AUTHORITY_CA),
            },
        }
        for name, content in settings.items():
            (self.home / f"{name}.json").write_text(json.dumps(content))
        authorities = "--attestation-authority first.json --attestation-authority second.json"
        return f"--token-issuer issuer.json --administrator {_PRINCIPAL} {authorities}"

    def _create_repository(self):
        repository = self.root / "named/repository"
        keys = self.root / _FIRMWARE_KEYS
        self.run(f"mhsm firmware new-repository --output {repository} --keys-output {keys}")
        return repository

    def _patch_and_replace(self):
        version = release(self.operator, "--keys", str(self.root / _FIRMWARE_KEYS))
        self.use(f"mhsm fabric patch {version}")
        self.replace(NODE)

    def _pass_snapshot(self):
        connection = load_connection(self.operator)
        request = rpc_pb2.TxnRequest(success=[{"request_put": {"key": FILLER_KEY}}])
        credentials = tls_credentials(connection.store)
        endpoint = connection.partitions[0].store_endpoint
        with grpc.secure_channel(endpoint, credentials) as channel, ThreadPoolExecutor(16) as threads:
            list(threads.map(rpc_pb2_grpc.KVStub(channel).Txn, [request] * (SNAPSHOT_COUNT + 10)))
        snapshots = [self.node_directory(index) / "store/member/snap" for index in ALL]
        until(lambda: all(any(each.glob("*.snap")) for each in snapshots), 60, "the snapshots")

    def report(self):
        return inspect_as_observer(load_connection(self.operator))

    def automatic_repairs(self):
        return (self.operator / "fabric/journal").read_text().count("automatic_repair")

    def failure_of_clients(self):
        """Return what does not work at some partition, or ""."""
        connection = load_connection(self.operator)
        if self._variant == "cloud":
            (self.home / "token").unlink(missing_ok=True)
            self.use("mhsm token --as administrator --output token")
        token = (self.home / "token").read_text().strip()
        try:
            for index in ALL:
                with Pool(connection, partition=index, timeout_seconds=5) as client:
                    client.update_key("keys/first", tags={"time": str(time.time())})
                    client.sign("keys/second", "ES256", bytes(32))
                with Pool(connection, token=token, partition=index, timeout_seconds=5) as client:
                    list(client.list_role_assignments())
        except MHSMError as error:
            return f"partition {index}: {error}"
        return ""

    def failure_of_audit(self):
        """Return the output of a failed verification, or "". A log that was given up is declared lost."""
        command = f"mhsm audit verify --data-dir {self.operator}"
        if self.has_lost_log:
            records = next((self.home / f"saved/pool/nodes/{NODE}/audit").glob("records-*"))
            (log_id,) = re.findall("[0-9a-f]{32}", records.read_text().partition("\n")[0])[:1]
            command += f" --known-lost {log_id}"
        done = self.run(command, codes=None)
        return done.stdout + done.stderr if done.returncode else ""
