"""The status of a partition, and the pure function that computes its transitions.

::

    STARTING ─► PROVISIONED ──activation──► SERVING ◄─► DRAINED
        │            │ (another partition activated)  ▲
        └────────────┴──► HEALING ◄─► LOCKED ──quorum─┘      any ──► QUARANTINED

In HEALING, the partition tries to get the pool's keys from their sealed copy on disk (if the pool keeps one)
and from each peer. LOCKED means that this failed: either no peer has the keys, so a quorum must unlock the
pool, or the peers that have them reject this partition. :attr:`Status.cause` distinguishes these two cases.

A partition that missed a rotation returns to HEALING until a peer sends the new key. It never becomes LOCKED:
former officers could forge a header and unlock it, which would add their key to its keyring (guarantee G4).
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum

from hsm_pool.common.health.fault_cause import FaultCause
from hsm_pool.errors import (
    Cause,
    MHSMError,
    NotActivated,
    PartitionDrained,
    PartitionQuarantined,
    PartitionStarting,
    PoolLocked,
)
from hsm_pool.partition.runtime.serving import Serving
from mhsm.record.v1.record_pb2 import PoolHeader

_REPLACED = "this partition was replaced by a newly admitted one and no longer serves"


class PartitionState(Enum):
    """The state of a partition. The values match mhsm.enclave.v1.PartitionState."""

    STARTING = 1
    PROVISIONED = 2
    HEALING = 3
    LOCKED = 4
    SERVING = 5
    DRAINED = 6
    QUARANTINED = 7


@dataclass(frozen=True, slots=True)
class Status:
    """An immutable snapshot of a partition's lifecycle state. Callers must not modify its ``header``."""

    phase: PartitionState = PartitionState.STARTING
    """The lifecycle phase. Unlike :attr:`state`, it stays SERVING during a drain or unconfirmed download."""
    detail: str = ""
    locked_cause: Cause | None = None
    quarantine_cause: FaultCause | None = None
    header: PoolHeader | None = None
    """The pool header. It is verified once the replica has loaded it, and unverified before that."""
    runtime: Serving | None = None
    """The components that serve requests. They are created once, when the partition gets the pool's keys.

    Use :meth:`holding_keys` instead of this field, because it returns None if the partition is quarantined.
    """
    recovery_path: str = ""
    """Where the keys came from: "activation", "peer", "seal" or "quorum"."""
    seal_failure: str = ""
    """The reason why the last write of the sealed key file failed; "" if the file is up to date."""
    healing_since: float | None = None
    """When the first search for the keys failed, on the boot clock."""

    @property
    def needs_keys(self) -> bool:
        """Whether the partition is still waiting for the pool's keys and is not quarantined."""
        return self.runtime is None and self.phase is not PartitionState.QUARANTINED

    @property
    def state(self) -> PartitionState:
        """The partition's state as clients see it.

        This equals the internal ``phase``, except in two cases when ``phase`` is SERVING. The state is
        PROVISIONED until a client has confirmed the security domain download. It is DRAINED while the
        partition is taken out of service.
        """
        if self.phase is PartitionState.SERVING and self.unconfirmed:
            return PartitionState.PROVISIONED
        if self.phase is PartitionState.SERVING and self.runtime and self.runtime.replica.lease.drained:
            return PartitionState.DRAINED
        return self.phase

    @property
    def unconfirmed(self) -> bool:
        """Whether no client has polled the security domain download yet, which keeps the pool inactive."""
        return self.header is not None and self.header.unconfirmed

    @property
    def cause(self) -> Cause | None:
        """Why the partition is locked or its security domain download is unconfirmed; otherwise None."""
        if self.state is PartitionState.PROVISIONED and self.unconfirmed:
            return Cause.DOWNLOADED_OVER_REST
        return self.locked_cause if self.phase is PartitionState.LOCKED else None

    @property
    def reason(self) -> str:
        """A human-readable explanation of the state, or "" if there is none."""
        if self.cause is not None:
            return self.cause.value
        serving = self.holding_keys()
        if serving and serving.replica.index in serving.replica.peers.half_replaced():
            return _REPLACED
        return self.detail

    def holding_keys(self) -> Serving | None:
        """Return the runtime, even if drained, or None if the partition lacks the keys or is quarantined."""
        return self.runtime if self.phase is PartitionState.SERVING else None

    def serving(self) -> Serving:
        """Return the components that serve requests, such as the replica and the key cache.

        Raises:
            MHSMError: The partition is not serving. The error gives the reason.
        """
        if self.runtime and self.state is PartitionState.SERVING:
            return self.runtime
        raise self.refusal()

    def serving_or_unconfirmed(self) -> Serving:
        """Return the components that serve requests, even if the security domain download is unconfirmed.

        Raises:
            MHSMError: The partition is not serving for another reason, which the error gives.
        """
        serving = self.holding_keys()
        return serving if serving and self.unconfirmed else self.serving()

    def refusal(self) -> MHSMError:
        match self.state:
            case PartitionState.PROVISIONED if self.unconfirmed:
                cause = Cause.DOWNLOADED_OVER_REST
                return NotActivated(f"the pool is not active: {cause.value}", cause=cause.name)
            case PartitionState.PROVISIONED:
                # Another partition may already be running the ceremony.
                return NotActivated(
                    "the pool is not active: its security domain download or recovery is not complete"
                )
            case PartitionState.LOCKED if self.locked_cause is Cause.NOBODY_HOLDS_KEYS:
                return PoolLocked("the pool is locked: a quorum of officers must unlock it")
            case PartitionState.LOCKED:
                return PoolLocked(
                    "this partition is locked: the partitions that hold the pool's keys refuse to share them"
                )
            case PartitionState.QUARANTINED:
                return PartitionQuarantined(f"this partition is quarantined: {self.detail}")
            case PartitionState.DRAINED:
                return PartitionDrained("this partition is drained; use another partition")
            case _:
                return PartitionStarting("this partition is starting")


@dataclass(frozen=True, slots=True)
class StoreUnreachable:
    """Event: no etcd member responded to a read of the pool header."""


@dataclass(frozen=True, slots=True)
class HeaderRead:
    """Event: the pool header was read from etcd, unverified. It is None if the pool was never activated."""

    header: PoolHeader | None


@dataclass(frozen=True, slots=True)
class KeysNotFound:
    """Event: the pool's keys were found neither in the sealed file on disk nor on a peer."""

    cause: Cause
    at: float
    grace_seconds: float
    """The partition becomes LOCKED if at least this many seconds have passed since the first failure."""


@dataclass(frozen=True, slots=True)
class RuntimeCreated:
    """Event sent when the partition has obtained the pool's keys and can start serving requests.

    ``header`` is set only if this partition has just activated the pool.
    """

    runtime: Serving
    recovery_path: str
    header: PoolHeader | None = None


@dataclass(frozen=True, slots=True)
class HeaderApplied:
    """Event: the replica has applied a pool header, and verified it against the chain."""

    header: PoolHeader


@dataclass(frozen=True, slots=True)
class EpochMissed:
    """Event: the store uses a key-encryption key that the running partition could not get from a peer."""

    epoch: int


@dataclass(frozen=True, slots=True)
class Quarantined:
    """Event: the partition must stop serving until its process exits, for example after tampering."""

    reason: str
    cause: FaultCause = FaultCause.TAMPERED


Event = (
    StoreUnreachable | HeaderRead | KeysNotFound | RuntimeCreated | HeaderApplied | EpochMissed | Quarantined
)


def transition(status: Status, event: Event) -> Status:
    match event:
        case _ if status.phase is PartitionState.QUARANTINED:
            pass
        case Quarantined(reason, fault):
            status = replace(status, phase=PartitionState.QUARANTINED, detail=reason, quarantine_cause=fault)
        case EpochMissed(epoch):
            detail = (
                f"no peer has sent key version (epoch) {epoch}, which the store uses: this partition "
                "missed a rotation, or the store was tampered with"
            )
            status = replace(status, phase=PartitionState.HEALING, detail=detail)
        case HeaderApplied(header) if status.runtime and status.phase is PartitionState.HEALING:
            status = replace(status, phase=PartitionState.SERVING, detail="", header=header)
        case HeaderApplied(header):
            status = replace(status, header=header)
        case _ if status.runtime is not None:
            pass  # an activation or a quorum supplied the keys while a search was in progress
        case RuntimeCreated(runtime, path, header):
            header = status.header if header is None else header
            status = Status(PartitionState.SERVING, header=header, runtime=runtime, recovery_path=path)
        case StoreUnreachable():
            status = replace(status, detail="no member of the pool's etcd cluster is responding")
        case HeaderRead(None):
            detail = "the security domain has not been downloaded yet"
            status = replace(status, phase=PartitionState.PROVISIONED, detail=detail)
        case HeaderRead(header) if status.phase is PartitionState.LOCKED:
            status = replace(status, header=header)
        case HeaderRead(header):
            detail = "looking for a peer that holds the pool's keys"
            status = replace(status, phase=PartitionState.HEALING, detail=detail, header=header)
        case KeysNotFound(cause, at, grace_seconds):
            since = at if status.healing_since is None else status.healing_since
            status = replace(status, healing_since=since)
            if at - since >= grace_seconds:
                status = replace(status, phase=PartitionState.LOCKED, detail=cause.value, locked_cause=cause)
    return status
