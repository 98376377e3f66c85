"""A partition as the administrative services see it, without a store, threads or a network."""

from __future__ import annotations

from types import SimpleNamespace

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.runtime.status import PartitionState, Status
from hsm_pool.partition.services.pipeline import mutations
from hsm_pool.partition.services.pipeline.operations import OPERATIONS
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.record.v1.record_pb2 import PoolHeader
from tests.support.served import Served, call_of
from tests.support.states import ignore, publish

CALLER = "client/operator"
REQUEST = mutations.without_response()


def call(name, principal=CALLER):
    """Return an admitted call of the method with this unqualified name."""
    (method,) = (method for method in OPERATIONS if method.endswith(f"/{name}"))
    return call_of(principal, method)


class ActivePartition:
    """Serves with a real security domain, status and replica. ``CALLER`` is its administrator."""

    def __init__(self, settings, domain):
        self.settings = settings
        self.served = Served()
        self.replica = self.served.replica
        header = PoolHeader(generation=1, security_domain_file=domain.file)
        self.status = Status(PartitionState.SERVING, header=header, runtime=self.served.serving)
        self.lifecycle = SimpleNamespace(await_header=ignore)
        self.audit = SimpleNamespace(newest_checkpoints=tuple)
        self.noted_checkpoints = tuple
        self.replace_keys(domain.backup_private_key.reveal())
        self.served.assign_role(CALLER, "Administrator", "/")

    def __getattr__(self, name):
        """Delegate ``state``, ``serving``, ``holding_keys`` and ``refusal``, as a real partition does."""
        return getattr(self.status, name)

    def replace_keys(self, backup_key):
        publish(self.replica, keys=PoolKeys.generate(self.settings.pool_id, 1, SecretBytes(backup_key)))

    def set_record_level(self, level):
        """Simulate a peer that runs the release with this record level."""
        self.replica.peers.record_level = lambda: level
