"""Workload that repeatedly grants and revokes a principal's role while that principal tries to use a key."""

from __future__ import annotations

import hashlib
import random
import time
from typing import Final

from hsm_pool.client.pool import Pool
from hsm_pool.errors import AccessError
from hsm_pool.partition.core.access.roles import CRYPTO_USER
from hsm_pool.tools.chaos.checkers.changes import ChangeLog
from hsm_pool.tools.chaos.workloads.workload import Workload, WorkloadContext
from hsm_pool.tools.harness.local_pool import PARTITIONS

_CALL_SECONDS: Final = 4.0
_DIGEST: Final = hashlib.sha256(b"roles").digest()


class Roles(Workload):
    """Workload that tests role changes.

    Worker 0 grants and revokes a test principal's role on one key. The other workers authenticate as that
    principal and try to use the key.
    """

    name = "roles"
    description = "assign and revoke a role while the principal uses a key"
    workers = 3
    _administrator: Pool

    def __init__(self, context: WorkloadContext) -> None:
        super().__init__(context)
        self._client, self._key = f"chaos-{context.seed}", f"chaos-guarded-{context.seed}"
        self._log = ChangeLog(usable=False)
        self._assignment = ""
        self._pinned: list[Pool] = []

    def prepare(self) -> None:
        """Create the test key, and a client identity that has no role assignments yet."""
        pool = self.context.pool
        pool.mhsm("client", "create", self._client)
        with pool.client() as client:
            client.create_key(self._key, key_type="EC", curve="P-256")
        self._administrator = self.connect("administrator")
        self._pinned = [
            self.connect(self._client, partition=index, timeout_seconds=_CALL_SECONDS) for index in PARTITIONS
        ]

    def step(self, worker: int, rng: random.Random) -> None:
        """In worker 0, grant or revoke the test principal's role. In other workers, try to sign with the key.

        Report a violation if a signing request is allowed or denied according to an outdated role assignment.
        """
        if not worker:
            self._change()
            return
        client, invoked_at = rng.choice(self._pinned), time.monotonic()
        used = self.try_sign(client, self._key, _DIGEST, AccessError)
        if not self._log.explains(used=used, invoked_at=invoked_at, returned_at=time.monotonic()):
            text = f"a client {'used' if used else 'was denied'} {self._key} after its role was changed"
            self.context.findings.add("stale operation", text)

    def _change(self) -> None:
        client, scope, old = self._administrator, f"/keys/{self._key}", self._assignment
        self._log.change(usable=not old)
        if old:
            changed = self.retry_until_resolved(
                lambda request_id: client.delete_role_assignment(old, scope, request_id)
            )
        else:
            changed = self.retry_until_resolved(
                lambda request_id: client.create_role_assignment(
                    f"client/{self._client}", CRYPTO_USER.role_definition_id, scope, request_id=request_id
                )
            )
        if changed is not None:
            self._log.changed()
            self._assignment = "" if old else changed.name
