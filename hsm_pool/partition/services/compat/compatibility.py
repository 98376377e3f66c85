"""Holds a partition's state for the Azure compatibility rules, and shares it with the other partitions.

A compatibility rule describes a case in which Azure is stricter than this pool. A "finding" records a request
that violated such a rule. A "transition" marks an object on which Azure would still be running an operation,
for example a deletion that was just requested.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial

from hsm_pool import limits
from hsm_pool.common.audit import run_tags
from hsm_pool.common.azure import cloud_identity, compat_rules, strictness
from hsm_pool.common.azure.azure_policy.model import Violation
from hsm_pool.common.azure.compat_rules import CompatRule
from hsm_pool.errors import InvalidField, MHSMError, PermissionDenied
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.model import (
    ObjectRecord,
    ObjectVersion,
    VaultRecord,
    object_name,
    vault_name,
    version_name,
)
from hsm_pool.partition.core.objects import vaults
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.core.regions import recent
from hsm_pool.partition.core.state import State
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.runtime.peer_broadcast import PeerBroadcast
from hsm_pool.partition.services.compat import findings
from hsm_pool.partition.services.compat.budgets import Budgets
from hsm_pool.partition.services.compat.findings import Finding, FindingLog
from hsm_pool.partition.services.compat.transitions import Phase, Transition, Transitions
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.store.clock import system_time_ms
from mhsm.peer.v1 import peer_pb2

_REPORT_SECONDS = 1.0
"""How long a request for findings waits for the other partitions. It is shorter than a client's timeout for
one attempt.
"""
_CREATES_VERSION = frozenset({"KeyCreate", "KeyImport", "KeyRotate", "KeyRestore"})
_SHARE_SECONDS = 0.5
"""How long a request that starts or ends a transition waits for the other partitions to acknowledge it."""


@dataclass(frozen=True, slots=True)
class Report:
    """The compatibility rule violations (findings) of all partitions that responded."""

    findings: Sequence[Finding]
    notices: Sequence[Finding]
    missing_partitions: Sequence[int]
    discarded: int


class Compatibility:
    """The state that a partition needs to simulate cases in which Azure is stricter than this pool.

    It consists of the recorded violations of compatibility rules, the throttling counters, and the operations
    that would still be pending on Azure. All of it is held in memory and uses real time, not the test clock.
    Thread-safe.
    """

    def __init__(self, partition: Partition) -> None:
        settings = partition.settings
        self._partition = partition
        self._peers = PeerBroadcast(settings)
        self._findings = FindingLog()
        self.strict_rules = strictness.enforced_rules(settings)
        cloud = cloud_identity.load(settings)
        self._hsm_name = cloud.hsm_name.lower() if cloud else ""
        self.tenant_id = str(uuid.UUID(settings.pool_id))
        self._reporter = str(uuid.uuid5(uuid.UUID(settings.pool_id), compat_rules.REPORTER))
        self.budgets = Budgets()
        self.transitions = Transitions()

    def close(self) -> None:
        self._peers.close()

    def enforces(self, rule: CompatRule) -> bool:
        """Return whether a request that violates the rule gets Azure's response."""
        return rule.name in self.strict_rules

    # -- findings ------------------------------------------------------------------------

    def record(self, rule: CompatRule, vault: str, message: str, user_agent: str = "") -> None:
        """Record that a request violated a compatibility rule. The message must not contain secret values."""
        self._findings.record(rule.name, vault, message, system_time_ms(), run_tags.parse(user_agent))

    def record_violation(self, operation: Operation, violation: Violation) -> None:
        """Record that a write violated an Azure Policy assignment, but was not denied."""
        written = operation.object_id
        label, vault = (
            (written.label, written.vault) if written else (compat_rules.VAULT_SETTINGS, operation.vault)
        )
        message = f"wrote {label}. {violation}".removesuffix(".")[: limits.FINDING_MESSAGE_LENGTH_MAX]
        self.record(compat_rules.AZURE_POLICY, vault or self._hsm_name, message, operation.http.user_agent)

    def require_reporter(self, call: Call) -> None:
        """Raise PermissionDenied unless the caller is the cloud process, which records its findings here."""
        if call.identity.principals[0] != self._reporter:
            raise PermissionDenied("only the simulated Resource Manager may record findings")

    def report(self, call: Call, since_ms: int, run_id: str = "", skipped: Sequence[int] = ()) -> Report:
        """Return the compatibility rule violations that all partitions have recorded since ``since_ms``."""
        self.authorize(call)
        request = peer_pb2.GetFindingsRequest(since_ms=since_ms, run_id=run_id)
        responses, missing = self._peers.call("GetFindings", request, call.deadline, _REPORT_SECONDS, skipped)
        responses.append(self.own_findings(request))
        found = findings.merge(
            Finding(entry.rule, entry.vault, entry.message, entry.count, entry.first_ms, entry.last_ms)
            for response in responses
            for entry in response.findings
            if entry.rule in compat_rules.RULES  # a peer with newer firmware may have more rules
        )
        return Report(
            [entry for entry in found if not compat_rules.RULES[entry.rule].notice],
            [entry for entry in found if compat_rules.RULES[entry.rule].notice],
            missing,
            sum(response.discarded for response in responses),
        )

    def clear_findings(self, call: Call) -> Sequence[int]:
        """Clear the findings on all partitions. Return the indexes of those that did not respond."""
        self.authorize(call)
        return self._forget(peer_pb2.ForgetFindingsRequest(), call.deadline)

    def reset(self, deadline: Deadline) -> Sequence[int]:
        """Clear the throttling counters, simulated pending operations, and findings except Azure Policy's.

        This applies to all partitions, and does not check the caller's roles. Return the indexes of the
        partitions that did not respond.
        """
        return self._forget(peer_pb2.ForgetFindingsRequest(budgets_and_transitions=True), deadline)

    def _forget(self, request: peer_pb2.ForgetFindingsRequest, deadline: Deadline) -> Sequence[int]:
        self.forget_own(request)
        return self._peers.call("ForgetFindings", request, deadline, _REPORT_SECONDS)[1]

    # -- transitions ---------------------------------------------------------------------

    def set_phase(self, call: Call, object_id: ObjectId, phase: Phase | None) -> None:
        """Mark an object on all partitions as having a simulated pending operation, such as a deletion.

        This imitates Azure, where such operations take time. If ``phase`` is None, the mark is removed.

        A partition that does not respond is skipped, because the client's request has already succeeded.

        Raises:
            WouldBlock: The call is running on a thread that must not block.
        """
        call.deadline.may_block()
        request = peer_pb2.SetTransitionRequest(
            object_id=str(object_id),
            phase=peer_pb2.TransitionPhase.ValueType(phase.value if phase else 0),
            ends_ms=system_time_ms() + int(1000 * limits.TRANSITION_SECONDS),
        )
        self.set_own_transition(request)
        self._peers.call("SetTransition", request, call.deadline, _SHARE_SECONDS)

    def phase(self, object_id: ObjectId) -> Phase | None:
        """Return the operation that would still be in progress on an object in Azure, or None.

        This pool completes operations such as deletion at once. To imitate Azure, this method reports such an
        operation as pending for as long as Azure would take to finish it.
        """
        phase = self.transitions.phase(object_id, system_time_ms())
        if phase is None:
            return None
        # gRPC requests start no transition, but may have changed the object since.
        record = self.stored_object(object_id)
        if record is None:
            return phase if phase is Phase.PURGING else None
        return phase if phase is not Phase.PURGING and record.deleted == (phase is Phase.DELETING) else None

    # -- requests from other partitions --------------------------------------------------

    def own_findings(self, request: peer_pb2.GetFindingsRequest) -> peer_pb2.GetFindingsResponse:
        found = (
            peer_pb2.PartitionFinding(**asdict(entry))
            for entry in self._findings.since(request.since_ms, request.run_id)
        )
        return peer_pb2.GetFindingsResponse(findings=found, discarded=self._findings.discarded)

    def forget_own(self, request: peer_pb2.ForgetFindingsRequest) -> None:
        """Clear the rule violations that this partition has recorded.

        A reset also clears the throttling counters and simulated pending operations. It retains policy
        findings, so that an audit-only run covers a whole test suite that resets the pool between tests.
        """
        is_reset = request.budgets_and_transitions
        self._findings.clear(except_rule=compat_rules.AZURE_POLICY.name if is_reset else "")
        if is_reset:
            self.budgets.clear()
            self.transitions.clear()

    def set_own_transition(self, request: peer_pb2.SetTransitionRequest) -> None:
        """Record on this partition that a simulated pending operation on an object has started or ended.

        Raises:
            InvalidField: The object id or the phase is invalid.
        """
        now_ms = system_time_ms()
        ends_ms = min(request.ends_ms, now_ms + int(1000 * limits.TRANSITION_SECONDS))  # clocks may differ
        try:
            transition = Transition(Phase(request.phase), ends_ms) if request.phase else None
            self.transitions.set(ObjectId.parse(request.object_id), transition, now_ms)
        except ValueError:
            raise InvalidField(
                "'object_id' is malformed, or 'phase' is not a known value", field="object_id"
            ) from None

    # -- what the checks read ------------------------------------------------------------

    def authorize(self, call: Call, key: ObjectReference | None = None, *, exact: bool = False) -> None:
        """Check the caller's permission for the call, at the scope of ``key`` if one is given.

        With ``exact``, only the permissions that Azure accepts count.

        Raises:
            PermissionDenied: The caller's roles do not allow the call.
        """
        access = call.access_to_object(key) if key else replace(call.access(), name_pending=True)
        access = replace(access, exact=exact)
        self._partition.serving().replica.read(partial(roles.check, access=access), call.deadline)

    def unreplicated(self, call: Call) -> Iterator[str]:
        """Yield what a successful request has used although Azure's other region might still lack it."""
        serving = self._partition.status.runtime
        if serving is None:
            return
        state = serving.replica.snapshot.state
        region = state.region
        if region is None:
            return
        now_ms = serving.now_ms()
        record = call.record
        if record.object_id and record.name not in _CREATES_VERSION:
            version = self.stored_version(record.object_id, record.key_version)
            if version and recent.is_recent(region, version.created_ms, now_ms):
                yield f"a version of {version.object_id.label}"
        # The request has had its effect, so it must not fail here, for example because its token has expired.
        with suppress(MHSMError):
            accesses = map(call.access, record.checked.scopes)
            if any(recent.needs_recent_role(state, region, access, now_ms) for access in accesses):
                yield f"a role assignment for {record.name}"

    def now_ms(self) -> int:
        return self._partition.serving().now_ms()

    def stored_vault(self, name: str) -> VaultRecord | None:
        """Return a vault from this partition's latest snapshot, which may be stale. Roles are not checked."""
        record = self._state().get(vault_name(name))
        return record if isinstance(record, VaultRecord) else None

    def has_role_assignments(self, vault: str) -> bool:
        """Return whether the latest snapshot has assignments that Azure would not recover with a vault."""
        return bool(vaults.role_removal(self._state(), vault))

    def stored_object(self, object_id: ObjectId) -> ObjectRecord | None:
        """Return an active or soft-deleted object from the latest snapshot, without checking roles."""
        state = self._state()
        for spelling in state.spellings(object_id):
            if isinstance(record := state.get(object_name(spelling)), ObjectRecord):
                return record
        return None

    def stored_version(self, object_id: ObjectId, version_id: str = "") -> ObjectVersion | None:
        """Return a version, by default the newest, from the latest snapshot, without checking roles."""
        record = self.stored_object(object_id)
        if record is None:
            return None
        version = self._state().get(version_name(record.object_id, version_id or record.version_ids[-1]))
        return version if isinstance(version, ObjectVersion) else None

    def _state(self) -> State:
        runtime = self._partition.status.runtime  # also while draining, as a change may have been committed
        if runtime is None:
            raise self._partition.refusal()
        return runtime.replica.snapshot.state
